"""A worker that runs the jobs of a queue, one at a time."""

import logging
import signal
import threading
import time
from functools import partial

from client import Rejected, Unavailable, call, send


def work(queue, handle, *, namespace, lease_seconds=30):
    """Calls handle(job, lost) for each job. On SIGTERM or Ctrl-C, finishes its job and returns.

    A job may run more than once. An exception fails the attempt. The event `lost` is set
    when the job may no longer be this worker's, so a long handler should check it and give up.
    """
    stopping = False

    def stop(*_):
        nonlocal stopping
        stopping = True

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    path = f"jobs/{queue}"
    while not stopping:
        try:
            # The loop repeats a failed claim. Its wait is also how long a stop can take.
            job = send("POST", path, namespace=namespace, lease=f"{lease_seconds}s", wait="5s")
            if job:
                on_job = partial(call, path=path, namespace=namespace, receipt=job["receipt"])
                run(job, handle, on_job, lease_seconds)
        except Unavailable as error:
            logging.warning("the queue is unavailable: %s", error)
            time.sleep(1)


def run(job, handle, on_job, lease_seconds):
    ended, lost = threading.Event(), threading.Event()

    def keep_lease():
        try:
            while not ended.wait(lease_seconds / 3):
                # If this does not succeed in time, give up before the lease ends.
                on_job("PUT", timeout=lease_seconds / 4, patience=lease_seconds / 3)
        except (Rejected, Unavailable):  # Another worker has the job, or soon may.
            lost.set()

    threading.Thread(target=keep_lease, daemon=True).start()
    try:
        handle(job, lost)
        failure = {}
    except Exception as error:
        failure = {"error": repr(error)[:300]}
    finally:
        ended.set()

    if lost.is_set():
        logging.warning("job %s: lost", job["id"])
        return
    try:
        logging.info("job %s: %s", job["id"], on_job("DELETE", **failure)["state"])
    except Rejected as error:
        if error.code != "LOST":
            raise
        logging.warning("job %s: no longer ours", job["id"])
