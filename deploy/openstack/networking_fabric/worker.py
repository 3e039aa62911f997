"""The process in neutron-periodic-workers that competes for the lease, and runs the reconciler while it holds it.

With a single writer, renders reach Fabric in order. If a former leader's last apply arrives late, the new leader sees
it in the watch stream and corrects it.
"""

import logging
import threading

from neutron import worker

from . import tables
from .lease import Lease
from .reconciler import Reconciler

LOG = logging.getLogger(__name__)

RENEW_INTERVAL = 1


class FabricWorker(worker.NeutronBaseWorker):
    def __init__(self) -> None:
        super().__init__(worker_process_count=1, desc="fabric worker")
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        super().start()
        self._stopped.clear()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self.wait()

    def wait(self) -> None:
        if self._thread.is_alive():
            self._thread.join()

    def reset(self) -> None:
        """No option can change at run time."""

    def _run(self) -> None:
        lease, reconciler = Lease(tables.engine()), None
        while not self._stopped.is_set():
            try:
                lease.renew()
            except Exception:
                LOG.exception("Renewing the lease failed")
            if reconciler and not (lease.is_held() and reconciler.is_running()):
                LOG.warning("This worker has lost the lease")
                reconciler.stop()
                reconciler = None
            if not reconciler and lease.is_held():
                LOG.info("This worker holds the lease")
                reconciler = Reconciler(lease.is_held)
                reconciler.start()
            self._stopped.wait(RENEW_INTERVAL)
        if reconciler:
            reconciler.stop()
            lease.release()
