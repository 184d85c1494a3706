"""Adds numbers to a list. A number that is missing at the end was lost by the store, and by no library."""

from common import connect, produce

client = connect()
produce(lambda number: client.rpush("writes", number))
