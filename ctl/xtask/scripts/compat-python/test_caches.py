"""Quickstarts of libraries for caches, sessions and stored objects."""

import io
import time
from itertools import count

import pytest
import redis.asyncio


def wait_until(condition):
    """Relies on the test's timeout if the condition never holds."""
    while not condition():
        time.sleep(0.05)


def test_dynaconf(host, port, client):
    from dynaconf import Dynaconf
    from dynaconf.loaders import redis_loader

    options = {"redis_enabled": True, "redis": {"host": host, "port": port, "decode_responses": True}}
    redis_loader.write(Dynaconf(**options), {"workers": 4})
    assert Dynaconf(**options).workers == 4
    assert client.dbsize() == 1


def test_redis_om(url):
    from redis_om import HashModel, NotFoundError, get_redis_connection

    class Customer(HashModel, index=True):
        name: str
        age: int

        class Meta:
            database = get_redis_connection(url=url)

    key = Customer(name="Ada", age=36).save().pk
    assert Customer.get(key).age == 36
    assert list(Customer.all_pks()) == [key]
    Customer.delete(key)
    with pytest.raises(NotFoundError):
        Customer.get(key)


def test_redis_om_field_expires(url, client):
    from redis_om import Field, HashModel, get_redis_connection

    class Login(HashModel, index=True):
        name: str
        code: str = Field(expire=1)

        class Meta:
            database = get_redis_connection(url=url)

    key = Login(name="Ada", code="1234").save().key()
    wait_until(lambda: not client.hexists(key, "code"))
    assert client.hget(key, "name") == b"Ada"


def test_redis_py_cache(url, client, monkeypatch):
    from redis._parsers import _RESP3Parser
    from redis.cache import CacheConfig

    client.set("color", "red")
    # The client-side cache in redis-py 5 does not work with hiredis, which another library installs.
    monkeypatch.setattr("redis.connection.HIREDIS_AVAILABLE", False)
    with redis.Redis.from_url(url, protocol=3, cache_config=CacheConfig(), parser_class=_RESP3Parser) as cached:
        assert cached.get("color") == b"red"
        hits = cached.info("stats")["keyspace_hits"]
        assert cached.get("color") == b"red"
        assert cached.info("stats")["keyspace_hits"] == hits
        client.set("color", "blue")
        wait_until(lambda: cached.get("color") == b"blue")


def test_requests_cache(client):
    from requests.adapters import HTTPAdapter
    from requests_cache import CachedSession, RedisCache
    from urllib3 import HTTPResponse

    class Site(HTTPAdapter):
        def send(self, request, **_options):
            page = HTTPResponse(io.BytesIO(b"page"), status=200, preload_content=False, request_url=request.url)
            return self.build_response(request, page)

    session = CachedSession(backend=RedisCache(connection=client), expire_after=600)
    session.mount("http://", Site())
    replies = [session.get("http://site.test/") for _ in range(2)]
    assert [(reply.text, reply.from_cache) for reply in replies] == [("page", False), ("page", True)]
    session.cache.clear()
    assert not session.get("http://site.test/").from_cache


def test_django(django_caches):
    from django.contrib.sessions.backends.cache import SessionStore

    cache = django_caches["default"]
    cache.set_many({"a": 1, "b": [2]}, 600)
    assert not cache.add("a", 5)
    assert cache.incr("a") == 2
    assert cache.get_many(["a", "b", "c"]) == {"a": 2, "b": [2]}
    session = SessionStore()
    session["user"] = "ada"
    session.save()
    assert SessionStore(session.session_key)["user"] == "ada"


def test_django_redis(django_caches, client):
    cache = django_caches["django-redis"]
    cache.set("visits", 1, 600)
    assert cache.incr("visits") == 2
    assert 0 < cache.ttl("visits") <= 600
    # Only the Lua script behind `incr` can create a key. The fallback that runs after an error cannot.
    assert cache.incr("new", ignore_key_check=True) == 1
    with cache.lock("lock"):
        assert not cache.lock("lock").acquire(blocking=False)
    assert client.dbsize() == 0, "the keys are in database 1"
    assert cache.delete_pattern("*") == 2


@pytest.mark.usefixtures("django_caches")
def test_django_cacheops():
    from django.contrib.auth.models import Group
    from django.core.management import call_command
    from django.db import connection

    call_command("migrate", verbosity=0)
    group = Group.objects.create(name="first")
    assert Group.objects.get(pk=group.pk).name == "first"
    connection.cursor().execute("UPDATE auth_group SET name = 'unseen'")
    assert Group.objects.get(pk=group.pk).name == "first"
    group.name = "second"
    group.save()
    assert Group.objects.get(pk=group.pk).name == "second"


def test_flask_session(client):
    from flask import Flask, session
    from flask_session import Session

    app = Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
    Session(app)

    @app.get("/")
    def visit():
        session["visits"] = session.get("visits", 0) + 1
        return str(session["visits"])

    browser = app.test_client()
    assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"]
    assert client.dbsize() == 1


def test_flask_caching(url, client):
    from flask import Flask
    from flask_caching import Cache

    cache = Cache(Flask(__name__), config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})
    calls = count(1)

    @cache.memoize(600)
    def load():
        return next(calls)

    assert [load(), load()] == [1, 1]
    assert client.dbsize() > 0
    cache.delete_memoized(load)
    assert load() == 2


def test_cachelib(host, port):
    from cachelib import RedisCache

    cache = RedisCache(host, port, key_prefix="app:")
    assert cache.set("a", {"b": 1})
    assert not cache.add("a", 2)
    assert cache.inc("visits", 3) == 3
    assert cache.get_many("a", "visits") == [{"b": 1}, 3]
    assert cache.clear()
    assert not cache.has("a")


def test_beaker(url, client):
    from beaker.cache import CacheManager

    cache = CacheManager(type="ext:redis", url=url).get_cache("pages", expire=600)
    calls = count(1)
    assert [cache.get("a", createfunc=lambda: next(calls)) for _ in range(2)] == [1, 1]
    cache.clear()
    assert client.keys("beaker_cache:*") == []
    assert cache.get("a", createfunc=lambda: next(calls)) == 2


def test_dogpile_cache(url, client):
    from dogpile.cache import make_region

    arguments = {"url": url, "distributed_lock": True, "thread_local_lock": False, "redis_expiration_time": 600}
    region = make_region().configure("dogpile.cache.redis", arguments=arguments)
    calls = count(1)
    assert [region.get_or_create("a", lambda: next(calls)) for _ in range(2)] == [1, 1]
    assert client.keys() == [b"a"], "the lock is released"


async def test_coredis(host, port):
    import coredis

    async with coredis.Redis(host=host, port=port, decode_responses=True) as client:
        await client.set("a", 1, ex=600)
        async with client.pipeline(transaction=True) as pipeline:
            counted = pipeline.incr("a")
            pipeline.rpush("list", ["x", "y"])
        assert await counted == 2
        assert await client.lrange("list", 0, -1) == ["x", "y"]


async def test_fastapi_cache2(url, client):
    from fastapi_cache import FastAPICache
    from fastapi_cache.backends.redis import RedisBackend
    from fastapi_cache.decorator import cache

    FastAPICache.init(RedisBackend(redis.asyncio.from_url(url)), prefix="app")
    calls = count(1)

    @cache(expire=600)
    async def load():
        return next(calls)

    assert [await load(), await load()] == [1, 1]
    await FastAPICache.clear()
    assert client.dbsize() == 0


async def test_aiocache(host, port, client):
    from aiocache import Cache
    from aiocache.lock import RedLock

    async with Cache(Cache.REDIS, endpoint=host, port=port) as cache:
        await cache.multi_set([("a", 1), ("b", [2])], ttl=600)
        assert await cache.increment("a", 2) == 3
        assert await cache.multi_get(["a", "b"]) == [3, [2]]
        async with RedLock(cache, "a", lease=600):
            assert client.dbsize() == 3
        assert client.dbsize() == 2


async def test_cashews(url):
    from cashews import Cache, RateLimitError

    cache = Cache()
    cache.setup(url)
    calls = count(1)

    @cache(ttl="10m", key="page", tags=["pages"])
    async def load():
        return next(calls)

    @cache.rate_limit(limit=2, period="10m")
    async def limited():
        return True

    assert [await load(), await load()] == [1, 1]
    await cache.delete_tags("pages")
    assert await load() == 2
    assert await limited() and await limited()
    with pytest.raises(RateLimitError):
        await limited()
    await cache.close()


def test_walrus(host, port):
    from walrus import Database, IntegerField, Model, TextField

    database = Database(host=host, port=port)

    class User(Model):
        __database__ = database
        name = TextField(primary_key=True)
        age = IntegerField(index=True)

    User.create(name="ada", age=36)
    User.create(name="bob", age=17)
    assert [user.name for user in User.query(User.age > 18)] == ["ada"]
    assert [user.name for user in User.query(order_by=User.age)] == ["bob", "ada"]
    array = database.Array("array")
    array.extend(["a", "b"])
    assert array.pop() == b"b"
    limit = database.rate_limit("limit", limit=2, per=600)
    assert [limit.limit("ada") for _ in range(3)] == [False, False, True]
