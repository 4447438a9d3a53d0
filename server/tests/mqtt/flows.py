"""What applications do with paho-mqtt. Takes the server's URL and a CA file."""

import queue
import socket
import sys
from urllib.parse import urlparse

from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

URL = urlparse(sys.argv[1])


class Client:
    def __init__(self, version, name="", persistent=False, will=None):
        is_new = version == mqtt.MQTTv5
        self.paho = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2,
            name,
            clean_session=None if is_new else not persistent,
            protocol=version,
            transport="websockets" if URL.scheme.startswith("ws") else "tcp",
            reconnect_on_failure=False,
        )
        self.events, self.messages = queue.Queue(), queue.Queue()
        self.paho.on_connect = lambda _, __, flags, reason, ___: self.events.put((flags, reason))
        self.paho.on_subscribe = lambda _, __, ___, reasons, ____: self.events.put(reasons)
        self.paho.on_message = lambda _, __, message: self.messages.put(message)
        if URL.scheme in ("mqtts", "wss"):
            self.paho.tls_set(sys.argv[2])
        if will:
            self.paho.will_set(will, "gone", qos=1)
        options = {}
        if is_new and persistent:
            options = {"clean_start": False, "properties": Properties(PacketTypes.CONNECT)}
            options["properties"].SessionExpiryInterval = 600
        self.paho.connect(URL.hostname, URL.port, **options)
        self.paho.loop_start()
        flags, reason = self.events.get(timeout=30)
        assert not reason.is_failure, reason
        self.has_session = flags.session_present

    def subscribe(self, topic, qos):
        self.paho.subscribe(topic, qos)
        assert self.events.get(timeout=30)[0].value == qos

    def publish(self, *arguments, **options):
        info = self.paho.publish(*arguments, **options)
        info.wait_for_publish(30)
        assert info.is_published()

    def next(self):
        return self.messages.get(timeout=30)

    def leave(self):
        self.paho.disconnect()
        self.paho.loop_stop()


def check(version):
    top = f"{URL.scheme}{int(version)}"
    publisher, device = Client(version), Client(version, top, persistent=True)
    assert not device.has_session
    device.subscribe(f"{top}/in/#", 2)
    for qos in (0, 1, 2):
        payload = bytes(range(256)) * (1 + 400 * qos)
        publisher.publish(f"{top}/in", payload, qos)
        message = device.next()
        assert (message.topic, message.qos, message.payload) == (f"{top}/in", qos, payload)

    publisher.publish(f"{top}/state", "on", 1, retain=True)
    device.subscribe(f"{top}/state", 0)
    message = device.next()
    assert (message.payload, message.retain) == (b"on", True)

    device.leave()
    for number in range(50):
        publisher.publish(f"{top}/in/{number}", number, 2)
    device = Client(version, top, persistent=True)
    assert device.has_session
    assert [int(device.next().payload) for _ in range(50)] == list(range(50))

    publisher.subscribe(f"$share/g/{top}/will", 1)
    doomed = Client(version, will=f"{top}/will")
    with socket.fromfd(doomed.paho.socket().fileno(), socket.AF_INET, socket.SOCK_STREAM) as connection:
        connection.shutdown(socket.SHUT_RDWR)
    assert publisher.next().payload == b"gone"

    if version == mqtt.MQTTv5:
        publisher.subscribe(f"{top}/answers", 1)
        asked = Properties(PacketTypes.PUBLISH)
        asked.ResponseTopic, asked.CorrelationData = f"{top}/answers", b"\0\1"
        asked.UserProperty = [("a", "1"), ("a", "2")]
        publisher.publish(f"{top}/in", "question", 1, properties=asked)
        got = device.next().properties
        assert got.UserProperty == asked.UserProperty
        answer = Properties(PacketTypes.PUBLISH)
        answer.CorrelationData = got.CorrelationData
        device.publish(got.ResponseTopic, "answer", 1, properties=answer)
        assert publisher.next().properties.CorrelationData == b"\0\1"
    print("passed", int(version))


check(mqtt.MQTTv311)
check(mqtt.MQTTv5)
