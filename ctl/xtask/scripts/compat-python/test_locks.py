"""Quickstarts of libraries for locks, rate limits and idempotent requests."""

from itertools import count

import pytest
import redis.asyncio


def check_lock(first, second):
    """Checks two handles to the same lock. Both must have the `threading.Lock` interface."""
    assert first.acquire(blocking=False)
    assert not second.acquire(blocking=False)
    first.release()
    assert second.acquire(blocking=False)
    second.release()


def test_redis_py_lock(client):
    check_lock(client.lock("lock", timeout=600), client.lock("lock", timeout=600))
    with client.lock("lock", timeout=600) as lock:
        lock.extend(600)
        assert client.ttl("lock") > 600


def test_valkey_py_lock(host, port):
    from valkey import Valkey

    client = Valkey(host, port)
    check_lock(client.lock("lock", timeout=600), client.lock("lock", timeout=600))


def test_sherlock(client):
    from sherlock import RedisLock

    check_lock(RedisLock("lock", client=client), RedisLock("lock", client=client))


def test_python_redis_lock(client):
    from redis_lock import Lock

    check_lock(Lock(client, "lock", expire=600), Lock(client, "lock", expire=600))
    with Lock(client, "held", expire=600):
        assert not Lock(client, "held", expire=600).acquire(timeout=1)


def test_pottery(client):
    from pottery import NextID, RedisDict, RedisList, Redlock

    check_lock(*[Redlock(key="lock", masters={client}, auto_release_time=600) for _ in range(2)])
    ids = NextID(key="ids", masters={client})
    assert [next(ids), next(ids)] == [1, 2]
    RedisDict({"a": 1}, redis=client, key="dict")["b"] = 2
    assert RedisDict(redis=client, key="dict") == {"a": 1, "b": 2}
    RedisList([3, 1, 2], redis=client, key="list").sort()
    assert list(RedisList(redis=client, key="list")) == [1, 2, 3]


def test_redlock_py(url):
    from redlock import Redlock

    locks = Redlock([url], retry_count=1)
    lock = locks.lock("lock", 600_000)
    assert lock
    assert not locks.lock("lock", 600_000)
    locks.unlock(lock)
    assert locks.lock("lock", 600_000)


async def test_aioredlock(url):
    from aioredlock import Aioredlock, LockError

    locks = Aioredlock([url], retry_count=1)
    async with await locks.lock("lock", lock_timeout=600) as lock:
        await lock.extend()
        with pytest.raises(LockError):
            await locks.lock("lock", lock_timeout=600)
    assert not await locks.is_locked("lock")
    await locks.destroy()


def test_limits(url):
    from limits import parse, storage, strategies

    for name, strategy in strategies.STRATEGIES.items():
        limiter = strategy(storage.storage_from_string(url))
        assert [limiter.hit(parse("2/day"), name) for _ in range(3)] == [True, True, False], name


def test_flask_limiter(url, client):
    from flask import Flask
    from flask_limiter import Limiter

    app = Flask(__name__)
    limiter = Limiter(lambda: "ada", app=app, storage_uri=url)

    @app.get("/")
    @limiter.limit("2/day")
    def page():
        return "page"

    assert [app.test_client().get("/").status_code for _ in range(3)] == [200, 200, 429]
    assert client.dbsize() == 1


def test_slowapi(url, client):
    from fastapi import FastAPI, Request
    from fastapi.testclient import TestClient
    from slowapi import Limiter

    app = FastAPI()
    app.state.limiter = Limiter(key_func=lambda: "ada", storage_uri=url)

    @app.get("/")
    @app.state.limiter.limit("2/day")
    def page(request: Request):
        return "page"

    assert [TestClient(app).get("/").status_code for _ in range(3)] == [200, 200, 429]
    assert client.dbsize() == 1


@pytest.mark.usefixtures("django_caches")
def test_django_ratelimit(client):
    from django.test import RequestFactory
    from django_ratelimit.decorators import ratelimit

    @ratelimit(key="ip", rate="2/1000d", block=False)
    def is_limited(request):
        return request.limited

    assert [is_limited(RequestFactory().get("/")) for _ in range(3)] == [False, False, True]
    assert client.dbsize() == 1


def test_throttled_py(url):
    from throttled import RateLimiterType, RedisStore, Throttled, per_week

    for kind in RateLimiterType:
        throttle = Throttled(using=kind.value, quota=per_week(2), store=RedisStore(server=url))
        assert [throttle.limit("ada").limited for _ in range(3)] == [False, False, True], kind


def test_pyrate_limiter(client):
    from pyrate_limiter import Duration, Limiter, Rate, RedisBucket

    with Limiter(RedisBucket.init([Rate(2, Duration.DAY)], client, "bucket")) as limiter:
        assert [limiter.try_acquire("ada", blocking=False) for _ in range(3)] == [True, True, False]
    assert client.zcard("bucket") == 2


def test_pybreaker(client):
    from pybreaker import STATE_CLOSED, STATE_OPEN, CircuitBreaker, CircuitBreakerError, CircuitRedisStorage

    def new_breaker():
        return CircuitBreaker(fail_max=2, reset_timeout=600, state_storage=CircuitRedisStorage(STATE_CLOSED, client))

    for error in [ZeroDivisionError, CircuitBreakerError]:
        with pytest.raises(error):
            new_breaker().call(lambda: 1 / 0)
    assert new_breaker().current_state == STATE_OPEN


def test_aws_lambda_powertools(host, port, client):
    from aws_lambda_powertools.utilities.idempotency import idempotent_function
    from aws_lambda_powertools.utilities.idempotency.persistence.cache import CachePersistenceLayer

    store = CachePersistenceLayer(host=host, port=port, ssl=False)
    receipts = count(1)

    @idempotent_function(data_keyword_argument="order", persistence_store=store)
    def pay(order):
        return next(receipts)

    assert [pay(order={"id": number}) for number in [7, 7, 8]] == [1, 1, 2]
    assert client.dbsize() == 2


def test_asgi_idempotency_header(url, client):
    from fastapi import FastAPI
    from fastapi.testclient import TestClient
    from idempotency_header_middleware import IdempotencyHeaderMiddleware
    from idempotency_header_middleware.backends.redis import RedisBackend

    app = FastAPI()
    app.add_middleware(IdempotencyHeaderMiddleware, backend=RedisBackend(redis.asyncio.from_url(url)))
    receipts = count(1)

    @app.post("/")
    def pay():
        return {"receipt": next(receipts)}

    with TestClient(app) as browser:
        replies = [browser.post("/", headers={"Idempotency-Key": key}) for key in "aab"]
    assert [reply.json()["receipt"] for reply in replies] == [1, 1, 2]
    assert client.scard("idempotency-key-keys") == 2
