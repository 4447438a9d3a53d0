"""Stores an order in a stream, processes it with a consumer, and records it in a bucket.

Usage: python orders.py [ADDRESS]. The server needs --streams-directory.
"""

import sys

import ringbolt

with ringbolt.connect(sys.argv[1:] or "127.0.0.1:7700") as client:
    client.streams.create("ORDERS", subjects=["orders.>"])
    client.streams.publish("orders.eu", b"rope")

    shipped = client.kv.create("shipped")
    consumer = client.streams.create_consumer("ORDERS", durable_name="shipping")
    for order in consumer.fetch(16, timeout=0):
        shipped.put(order.subject, order.data)
        client.ack(order)
        print(f"shipped order {order.sequence}: {order.data.decode()}")
