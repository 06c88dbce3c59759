"""Writes to the PostgreSQL of this host for ever, and prints each write that it has acknowledged.

The argument is the value of synchronous_commit. The times are those of a clock that all test hosts share.
"""
import socket
import sys
import time

import psycopg2

INSERT = "INSERT INTO writes VALUES (%s) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)"
mode, host, connection = sys.argv[1], socket.gethostname(), None
while True:
    try:
        if connection is None or connection.closed:
            connection = psycopg2.connect(port=5440, options=f"-c synchronous_commit={mode} -c log_min_messages=fatal")
            connection.autocommit = True
        with connection.cursor() as cursor:
            sent = time.monotonic_ns()
            cursor.execute(INSERT, [sent])
            sys.stdout.write(f"{host} {int(cursor.fetchone()[0], 16)} {sent} {time.monotonic_ns()}\n")
            sys.stdout.flush()
    except psycopg2.Error:
        # A standby, or a server that is down.
        time.sleep(0.2)
    time.sleep(0.1)
