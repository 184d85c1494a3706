"""Fixtures for the `libraries` and `heavy` groups of `cargo xtask compat`.

Each test runs one library's quickstart. It also checks the effect on the store, because some
libraries hide errors. Each test imports its own library, so a broken package fails only that test.
"""

import asyncio
import inspect
from urllib.parse import urlparse

import pytest
import redis


def pytest_addoption(parser):
    parser.addoption("--redis-url", help="the server, such as redis://127.0.0.1:6379/0")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Runs each `async` test in a new event loop."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    asyncio.run(test(**{name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}))
    return True


@pytest.fixture(scope="session")
def url(request):
    return request.config.getoption("--redis-url")


@pytest.fixture(scope="session")
def host(url):
    return urlparse(url).hostname


@pytest.fixture(scope="session")
def port(url):
    return urlparse(url).port


@pytest.fixture(autouse=True)
def client(url):
    """A plain client. All databases are empty when a test starts."""
    with redis.Redis.from_url(url) as client:
        client.flushall()
        yield client


@pytest.fixture(scope="session")
def django_caches(url, host, port):
    """Configures Django, which is possible only once per process, and returns its caches."""
    import django
    from django.conf import settings
    from django.core.cache import caches

    settings.configure(
        SECRET_KEY="quickstart",
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHES={
            "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url},
            "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{host}:{port}/1"},
        },
        CACHEOPS_REDIS=url,
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 600}},
    )
    django.setup()
    return caches
