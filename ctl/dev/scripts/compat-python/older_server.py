"""A plugin of pytest for the group `redis-py/cache`. It lets the tests of the client-side cache run.

redis-py and these tests require Redis 7.4, although the cache needs only commands of Redis 7.0.
"""

import pytest
from redis.connection import CacheProxyConnection

# The client guide tells users to do the same.
CacheProxyConnection.MIN_ALLOWED_VERSION = "7.0.0"


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session):
    session.config.REDIS_INFO["version"] = "7.4.0"
