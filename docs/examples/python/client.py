"""An MQTT 5 client that survives the failure of a Holdfast node (paho-mqtt 2, QoS 2).

Usage: python3 client.py subscribe|publish HOST:PORT...

`subscribe` prints each message. `publish` publishes each line of standard input, and exits when
all lines are acknowledged.
"""

import itertools
import queue
import sys
import threading

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

TOPIC = "example/messages"

if len(sys.argv) < 3 or sys.argv[1] not in ("subscribe", "publish"):
    sys.exit(__doc__)
mode = sys.argv[1]
servers = itertools.cycle(sys.argv[2:])

connected_once = threading.Event()
subscribed = threading.Event()
acknowledgements = queue.Queue()


def log(text):
    print(text, file=sys.stderr)


def use_next_server(client, *_):
    """Selects the server for the next attempt; paho's network loop opens the connection."""
    host, port = next(servers).rsplit(":", 1)
    # A new publisher process discards its predecessor's session, whose packet ids it would reuse.
    clean_start = mode == "publish" and not connected_once.is_set()
    properties = Properties(PacketTypes.CONNECT)
    properties.SessionExpiryInterval = 3600
    client.connect_async(
        host, int(port), keepalive=10, clean_start=clean_start, properties=properties
    )


def on_connect(client, userdata, flags, reason_code, properties):
    if reason_code.is_failure:
        log(f"connection refused: {reason_code}")  # on_disconnect is called next.
        return
    session = "resumed" if flags.session_present else "new"
    log(f"connected to {client.host}:{client.port}, session {session}")
    connected_once.set()
    if not flags.session_present:
        subscribed.clear()
    # A resumed session lacks the subscription if the previous connection ended before SUBACK.
    if mode == "subscribe" and not subscribed.is_set():
        client.subscribe(TOPIC, qos=2)


def on_subscribe(client, userdata, mid, reason_codes, properties):
    if reason_codes[0].is_failure:
        sys.exit(f"subscription refused: {reason_codes[0]}")
    subscribed.set()
    log("subscribed")


def on_message(client, userdata, message):
    # Process the message here: paho completes the handshake when this function returns.
    print(message.payload.decode(errors="replace"), flush=True)


def on_publish(client, userdata, mid, reason_code, properties):
    acknowledgements.put(mid)


def publish_lines(client):
    connected_once.wait()
    for line in sys.stdin:
        # While disconnected, publish() queues the message, but wait_for_publish() would raise.
        client.publish(TOPIC, line.rstrip("\n"), qos=2)
        # Send one message at a time: during a reconnect, a new one could overtake older ones.
        acknowledgements.get()


# The client object holds the in-flight messages, so one object serves all connections.
client = mqtt.Client(
    mqtt.CallbackAPIVersion.VERSION2, client_id=f"python-{mode}", protocol=mqtt.MQTTv5
)
client.reconnect_delay_set(min_delay=0.1, max_delay=5)
client.on_connect_fail = use_next_server
client.on_disconnect = use_next_server
client.on_connect = on_connect
client.on_subscribe = on_subscribe
client.on_message = on_message
client.on_publish = on_publish
use_next_server(client)

if mode == "subscribe":
    client.loop_forever(retry_first_connection=True)
else:
    client.loop_start()
    publish_lines(client)
    client.on_disconnect = None
    client.disconnect()
    client.loop_stop()
