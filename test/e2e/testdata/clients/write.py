# Writes through redis-py as an application does, and says how each write went.
import sys
import time

import redis
from redis.sentinel import Sentinel

name, password, *addresses = sys.argv[1:]
sentinels = [tuple(a.rsplit(":", 1)) for a in addresses]
primary = Sentinel(sentinels, socket_timeout=0.5).master_for(name, password=password, socket_timeout=0.5)
while True:
    try:
        primary.set("redis-py", "1")
        print("ok", flush=True)
    except redis.RedisError as err:
        print(type(err).__name__, err, flush=True)
    time.sleep(0.005)
