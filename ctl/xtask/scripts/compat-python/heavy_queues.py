"""The queues of test_queues.py with a large backlog, and other large requests.

Each test adds jobs, cancels some if the library supports it, processes some, and removes the rest. Most
libraries cannot add jobs in bulk. For those, the test sends the library's messages through a pipeline.
"""

import operator
from contextlib import suppress

from backlog import BACKLOG, CANCELLED, IDS, WORKED, batches, fill, middle, scaled


def test_redis_py_pipeline(client):
    """The default pipeline is one transaction."""
    values = {key: key.encode().ljust(1024) for key in IDS[: scaled(10_000)]}
    pipeline = client.pipeline()
    for key, value in values.items():
        pipeline.set(key, value)
    assert pipeline.execute() == [True] * len(values)
    assert client.mget(values) == list(values.values())


def test_celery_large_result(url):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=url, backend=url)

    @app.task
    def report():
        return "x" * 5_000_000

    with start_worker(app, perform_ping_check=False, shutdown_timeout=30):
        assert len(report.delay().get(timeout=60)) == 5_000_000


def test_celery(url, client):
    import json

    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=url, backend=url)

    @app.task
    def add(a, b):
        return a + b

    first_id = add.delay(1, 2).id
    message = client.rpop("celery").decode()
    tag = json.loads(message)["properties"]["delivery_tag"]
    fill(client, lambda pipeline, id: pipeline.lpush("celery", message.replace(first_id, id).replace(tag, id)))
    with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
        assert app.control.revoke(middle(IDS), reply=True, limit=1, timeout=60)
        assert app.AsyncResult(IDS[WORKED]).get(timeout=300) == 3
    # The destructor of an `AsyncResult` can deadlock inside another one.
    assert {app.backend.get_state(id) for id in middle(IDS)} == {"REVOKED"}
    assert app.control.purge() > BACKLOG // 2
    assert client.llen("celery") == 0


def test_rq(client):
    from rq import Queue, SimpleWorker

    jobs = Queue(connection=client)
    for numbers in batches(BACKLOG):
        jobs.enqueue_many([Queue.prepare_data(operator.add, (1, 2), job_id=IDS[n]) for n in numbers])
    with client.pipeline() as transaction:
        for id in middle(IDS):
            jobs.fetch_job(id).cancel(pipeline=transaction)
        transaction.execute()
    SimpleWorker([jobs], connection=client).work(max_jobs=WORKED, logging_level="ERROR")
    assert jobs.finished_job_registry.count == WORKED
    assert jobs.empty() == BACKLOG - CANCELLED - WORKED
    assert len(client.keys("rq:job:*")) == CANCELLED + WORKED


def test_huey(url, client):
    from huey import RedisHuey

    huey = RedisHuey(url=url)
    add = huey.task(name="add")(lambda a, b: a + b)

    def schedule(pipeline, id):
        pipeline.zadd(huey.storage.schedule_key, {huey.serialize_task(add.task_class((1, 2), id=id)): 1})

    fill(client, schedule)
    # One script takes all jobs that are due.
    due = {task.id: task for task in huey.read_schedule()}
    assert (len(due), huey.scheduled_count()) == (BACKLOG, 0)
    fill(client, lambda pipeline, id: pipeline.lpush(huey.storage.queue_key, huey.serialize_task(due[id])))
    for id in IDS[:CANCELLED]:
        huey.revoke_by_id(id)
    results = [huey.execute(huey.dequeue()) for _ in range(CANCELLED + WORKED)]
    assert results == [None] * CANCELLED + [3] * WORKED
    assert len(huey.pending()) == BACKLOG - CANCELLED - WORKED
    huey.flush()
    assert client.dbsize() == 0


def test_dramatiq(url, client):
    from dramatiq import Message
    from dramatiq.brokers.redis import RedisBroker

    def add(pipeline, id):
        message = Message("jobs", "add", (1, 2), {}, {"redis_message_id": id}, message_id=id)
        pipeline.hset("dramatiq:jobs.msgs", id, message.encode())
        pipeline.rpush("dramatiq:jobs", id)

    fill(client, add)
    # A worker fetches the whole backlog, as it does with delayed jobs, and dies.
    dead = RedisBroker(url=url, maintenance_chance=0)
    while dead.do_fetch("jobs", BACKLOG):
        pass
    assert client.llen("dramatiq:jobs") == 0
    # The next worker's maintenance run requeues these jobs.
    broker = RedisBroker(url=url, maintenance_chance=1_000_000, heartbeat_timeout=0)
    client.zadd("dramatiq:__heartbeats__", {dead.broker_id: 0})
    broker.do_qsize("jobs")
    assert client.llen("dramatiq:jobs") == BACKLOG

    broker = RedisBroker(url=url)
    consumer = broker.consume("jobs", prefetch=10)
    for finish in [consumer.nack] * CANCELLED + [consumer.ack] * WORKED:
        finish(next(filter(None, consumer)))
    assert client.hlen("dramatiq:jobs.msgs") == BACKLOG - CANCELLED - WORKED
    broker.flush("jobs")
    assert client.keys("dramatiq:jobs*") == []


async def test_arq(url, client):
    from arq import Worker, create_pool
    from arq.connections import RedisSettings
    from arq.jobs import Job, serialize_job
    from arq.worker import func

    async def add(_context, a, b):
        return a + b

    def enqueue(pipeline, id):
        pipeline.psetex(f"arq:job:{id}", 86_400_000, serialize_job("add", (1, 2), {}, None, 1))
        pipeline.zadd("arq:queue", {id: 1})

    fill(client, enqueue)
    pool = await create_pool(RedisSettings.from_dsn(url))
    for id in IDS[:CANCELLED]:
        with suppress(TimeoutError):
            await Job(id, pool).abort(timeout=0, poll_delay=0)
    # arq counts the jobs in a burst only approximately.
    options = {"burst": True, "max_burst_jobs": 2 * WORKED, "allow_abort_jobs": True, "poll_delay": 0.01}
    worker = Worker([func(add, name="add")], redis_pool=pool, handle_signals=False, **options)
    await worker.main()
    assert worker.jobs_failed == CANCELLED and worker.jobs_complete >= WORKED
    # arq has no function that empties a queue.
    assert client.delete(*[f"arq:job:{id}" for id in IDS]) == BACKLOG - CANCELLED - worker.jobs_complete


async def test_saq(url, client):
    from saq import Job, Queue, Worker

    async def add(_context, *, a, b):
        return a + b

    jobs = Queue.from_url(url)

    def schedule(pipeline, id):
        job = Job("add", kwargs={"a": 1, "b": 2}, queue=jobs, key=id, scheduled=1, status="queued")
        pipeline.set(job.id, jobs.serialize(job))
        pipeline.zadd(jobs.namespace("incomplete"), {job.id: 1})

    fill(client, schedule)
    # One script moves all jobs that are due.
    assert len(await jobs.schedule()) == BACKLOG
    for id in middle(IDS):
        await jobs.abort(await jobs.job(id), "cancelled")
    worker = Worker(jobs, functions=[("add", add)])
    for _ in range(WORKED):
        await worker.process()
    assert jobs.complete == WORKED
    assert await jobs.count("queued") == BACKLOG - CANCELLED - WORKED
    # SAQ has no function that empties a queue.
    assert client.delete(*client.keys("saq:*")) > BACKLOG
    await jobs.disconnect()


async def test_taskiq_redis(url, client):
    from taskiq import BrokerMessage
    from taskiq_redis import RedisStreamBroker

    broker = RedisStreamBroker(url, xread_count=None, maxlen=1, approximate=False)
    await broker.startup()
    fill(client, lambda pipeline, id: pipeline.xadd("taskiq", {"data": id.ljust(200)}))
    # Without a count, a single reply contains the whole backlog.
    messages = broker.listen()
    for id in IDS[:WORKED]:
        message = await anext(messages)
        assert message.data.decode().strip() == id
        await message.ack()
    await messages.aclose()
    assert client.xpending("taskiq", "taskiq")["pending"] == BACKLOG - WORKED
    # The next job trims the stream.
    await broker.kick(BrokerMessage(task_id="last", task_name="add", message=b"", labels={}))
    assert client.xlen("taskiq") == 1
    await broker.shutdown()


def test_apscheduler(host, port, client):
    import pickle

    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    store = RedisJobStore(host=host, port=port)
    scheduler = BackgroundScheduler(jobstores={"default": store}, timezone="UTC")
    scheduler.start(paused=True)
    first = scheduler.add_job("operator:add", args=[1, 2], id=IDS[0])
    state = first.__getstate__()

    def add(pipeline, id):
        pipeline.hset(store.jobs_key, id, pickle.dumps({**state, "id": id}))
        pipeline.zadd(store.run_times_key, {id: 1})

    fill(client, add)
    for id in middle(IDS):
        scheduler.remove_job(id)
    # Like the scheduler, read all due jobs with one command and remove them one at a time.
    due = store.get_due_jobs(first.next_run_time)
    assert len(due) == BACKLOG - CANCELLED
    for job in due[:WORKED]:
        assert job.func(*job.args) == 3
        job.remove()
    assert client.hlen(store.jobs_key) == BACKLOG - CANCELLED - WORKED
    scheduler.remove_all_jobs()
    assert client.dbsize() == 0
    scheduler.shutdown()
