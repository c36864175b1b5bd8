"""A client with nats-py."""

import asyncio
import logging
import sys

import nats

url, credentials, style, action, name = sys.argv[1:]


async def act():
    retries = {"allow_reconnect": False, "max_reconnect_attempts": 1, "reconnect_time_wait": 0}
    connection = await nats.connect(url, user_credentials=credentials, **retries)
    js = connection.jetstream(timeout=1)
    if action == "request":
        await connection.request(subject=name, payload=b"order", timeout=1)
    elif action == "large":
        await connection.publish(name, bytes(2 * 1024 * 1024))
    elif action == "store":
        await js.publish(subject=name, payload=bytes(100))
    elif action == "stream":
        await js.stream_info(name=name)
    elif action == "create":
        await js.add_stream(name=name, subjects=["more.>"])
    elif action == "fetch":
        await js.consumer_info(stream="ORDERS", consumer=name)
        subscription = await js.pull_subscribe_bind(consumer=name, stream="ORDERS")
        await subscription.fetch(batch=20, timeout=1)
    elif action == "bucket":
        await js.key_value(bucket=name)
    elif action == "key":
        bucket = await js.key_value(bucket="jobs")
        await bucket.get(key=name)


async def wrapped():
    try:
        await act()
    except Exception as error:
        raise RuntimeError("cannot process the order") from error


if style == "uncaught":
    asyncio.run(act())
else:
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    try:
        asyncio.run(wrapped())
    except RuntimeError:
        logging.getLogger("shop").exception("the job failed")
