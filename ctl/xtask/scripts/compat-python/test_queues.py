"""Quickstarts of libraries for jobs, schedules and messages. The workers run in this process."""

import asyncio
import operator
import queue
from datetime import timedelta


async def test_arq(url):
    from arq import Worker, create_pool
    from arq.connections import RedisSettings
    from arq.worker import func

    async def add(_context, a, b):
        return a + b

    pool = await create_pool(RedisSettings.from_dsn(url))
    job = await pool.enqueue_job("add", 1, 2, _job_id="once")
    assert await pool.enqueue_job("add", 1, 2, _job_id="once") is None
    worker = Worker([func(add, name="add")], redis_pool=pool, burst=True, poll_delay=0.01, handle_signals=False)
    await worker.main()
    assert await job.result(timeout=30) == 3


def test_apscheduler(host, port):
    from apscheduler.events import EVENT_JOB_EXECUTED
    from apscheduler.jobstores.redis import RedisJobStore
    from apscheduler.schedulers.background import BackgroundScheduler

    def new_scheduler():
        return BackgroundScheduler(jobstores={"default": RedisJobStore(host=host, port=port)}, timezone="UTC")

    first = new_scheduler()
    first.start(paused=True)
    first.add_job("operator:add", args=[1, 2], misfire_grace_time=None)
    results = queue.Queue()
    second = new_scheduler()
    second.add_listener(lambda event: results.put(event.retval), EVENT_JOB_EXECUTED)
    second.start()
    assert results.get(timeout=30) == 3
    second.shutdown()
    assert first.get_jobs() == []
    first.shutdown()


def test_celery_redbeat(url):
    from celery import Celery
    from redbeat import RedBeatScheduler, RedBeatSchedulerEntry
    from redbeat.schedulers import acquire_distributed_beat_lock

    app = Celery(broker="memory://")
    app.conf.redbeat_redis_url = url
    an_hour_ago = app.now() - timedelta(hours=1)
    key = RedBeatSchedulerEntry("report", "tasks.report", 600, last_run_at=an_hour_ago, app=app).save().key
    service = app.Beat(scheduler_cls=RedBeatScheduler).Service(app, scheduler_cls=RedBeatScheduler)
    acquire_distributed_beat_lock(service)
    service.scheduler.tick()
    service.scheduler.tick()
    assert RedBeatSchedulerEntry.from_key(key, app=app).total_run_count == 1
    service.scheduler.close()


def test_huey(url):
    from huey import RedisHuey

    huey = RedisHuey(url=url)
    add = huey.task(name="add")(lambda a, b: a + b)
    result = add(1, 2)
    add.schedule((3, 4), delay=600)
    while task := huey.dequeue():
        huey.execute(task)
    assert result.get() == 3
    assert [task.args for task in huey.scheduled()] == [(3, 4)]


def test_dramatiq(url):
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=url)
    results = queue.Queue()
    add = dramatiq.actor(lambda a, b: results.put(a + b), actor_name="add", broker=broker)
    add.send(1, 2)
    worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=100)
    worker.start()
    try:
        assert results.get(timeout=30) == 3
        # Returns when the worker has acknowledged the job.
        broker.join(add.queue_name, timeout=30_000)
    finally:
        worker.stop()


def test_rq(client):
    from rq import Queue, SimpleWorker

    jobs = Queue(connection=client)
    job = jobs.enqueue(operator.add, 1, 2)
    SimpleWorker([jobs], connection=client).work(max_jobs=1)
    assert job.return_value() == 3


def test_celery(url):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=url, backend=url)

    @app.task
    def add(a, b):
        return a + b

    with start_worker(app, perform_ping_check=False, shutdown_timeout=30):
        assert add.delay(1, 2).get(timeout=30) == 3


async def test_saq(url):
    from saq import Queue, Worker

    async def add(_context, *, a, b):
        return a + b

    jobs = Queue.from_url(url)
    working = asyncio.create_task(Worker(jobs, functions=[("add", add)]).process())
    assert await jobs.apply("add", a=1, b=2, timeout=30) == 3
    await working
    await jobs.disconnect()


async def test_taskiq_redis(url):
    from taskiq.api import run_receiver_task
    from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

    broker = RedisStreamBroker(url).with_result_backend(RedisAsyncResultBackend(url))

    @broker.task(task_name="add")
    async def add(a, b):
        return a + b

    await broker.startup()
    working = asyncio.create_task(run_receiver_task(broker))
    job = await add.kiq(1, 2)
    assert (await job.wait_result(timeout=30)).return_value == 3
    working.cancel()


async def test_channels_redis(url):
    from channels_redis.core import RedisChannelLayer

    layer = RedisChannelLayer(hosts=[url])
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    await layer.group_send("room", {"type": "greeting"})
    assert await layer.receive(channel) == {"type": "greeting"}
    await layer.flush()


def test_python_socketio(url, client):
    from socketio import RedisManager

    with client.pubsub() as subscriber:
        subscriber.subscribe("socketio")
        assert subscriber.get_message(timeout=30)["type"] == "subscribe"
        RedisManager(url, write_only=True).emit("greeting", "hello", room="room")
        assert b"greeting" in subscriber.get_message(timeout=30)["data"]
