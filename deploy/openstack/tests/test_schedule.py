import unittest

from networking_fabric.schedule import URGENT, Schedule


class Order(unittest.TestCase):
    def setUp(self) -> None:
        self.schedule = Schedule()

    def take(self) -> str | None:
        with self.schedule.take(0) as job:
            return job.domain if job else None

    def test_urgent_domains_come_first_and_requests_merge(self) -> None:
        for domain, delay in (("later", 3600), ("repair", 0), ("changed", URGENT), ("changed", 3600)):
            self.schedule.add(domain, delay)
        self.assertEqual([self.take() for _ in range(3)], ["changed", "repair", None])

    def test_domain_that_changes_while_it_runs_is_taken_again_afterwards(self) -> None:
        self.schedule.add("red")
        with self.schedule.take(0):
            self.schedule.add("red")
            self.assertIsNone(self.take())
        self.assertEqual(self.take(), "red")

    def test_ports_merge_unless_the_whole_domain_is_due(self) -> None:
        rows: list[tuple[list[str | None], set[str] | None]]
        rows = [(["a", "b"], {"a", "b"}), (["a", None], None), ([None, "a"], None), (["c"], {"c"})]
        for requests, expected in rows:
            for port_id in requests:
                self.schedule.add("red", port_ids=[port_id] if port_id else None)
            with self.schedule.take(0) as job:
                self.assertEqual(job, ("red", expected))
