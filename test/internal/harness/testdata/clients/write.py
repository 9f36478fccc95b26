# Usage: write.py DRIVER SETTINGS. Writes as an application does, and prints each result.
# SETTINGS is a URL, or the manual's code for Redis. No timeout is added to them.
import sys
import time

driver, settings = sys.argv[1:]
INSERT = "insert into kept values (%s, %s)"
connection = None
n = 1


def reset():
    global connection
    connection = None


if driver == "psycopg":
    import psycopg

    def write():
        global connection
        connection = connection or psycopg.connect(settings, autocommit=True)
        connection.execute(INSERT, (n, driver))

elif driver == "sqlalchemy":
    import sqlalchemy

    engine = sqlalchemy.create_engine(settings)

    def write():
        with engine.begin() as c:
            c.exec_driver_sql(INSERT, (n, driver))

elif driver == "django":
    import dj_database_url
    import django.conf
    import django.db

    django.conf.settings.configure(DATABASES={"default": dj_database_url.parse(settings, conn_max_age=None)})
    reset = django.db.close_old_connections  # as after each request

    def write():
        with django.db.connection.cursor() as c:
            c.execute(INSERT, (n, driver))

elif driver == "asyncpg":
    import asyncio

    import asyncpg

    run = asyncio.new_event_loop().run_until_complete

    def write():
        global connection
        connection = connection or run(asyncpg.connect(settings))
        run(connection.execute(INSERT % ("$1", "$2"), n, driver))

elif driver == "redis-py":
    exec(settings)

    def write():
        primary.set(driver, "1")


while True:
    try:
        write()
        n += 1
        print("ok", flush=True)
    except Exception as err:
        print(type(err).__name__, *str(err).splitlines()[:1], flush=True)
        reset()
    time.sleep(0.05)
