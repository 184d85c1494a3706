"""Appends numbers to a list. Any number missing at the end was lost by the store, not by a library."""

from common import connect, produce

client = connect()
produce(lambda number: client.rpush("writes", number))
