"""Migrates live job queues into a cluster and back, under faults. Each job must run exactly once."""

import signal
from contextlib import closing

from application import Application
from marks import Marks, step
from processes import Failure
from servers import empty_cluster, old_server
from tool import READY, Tool


def migrate_in_and_out(setup, name, jobs):
    with (
        old_server(setup, name) as old,
        empty_cluster(setup) as cluster,
        closing(Application(setup.directory)) as application,
    ):

        def migrate(verb, source, target, *options):
            print(f"  {verb}")
            arguments = [verb, old.url, *options]
            marks = Marks(verb, source, target)
            application.start(source)
            with Tool(cluster, arguments, setup.directory / f"{verb}-killed.log") as tool:
                _kill_tool(tool, marks)
            with Tool(cluster, arguments, setup.directory / f"{verb}.log") as tool:
                _kill_leader(tool, marks, cluster)
                tool.wait_for(READY)
                application.wait_for_success()
                application.stop()
                # If this fails, a job was lost before the cutover, not by the tool.
                application.check_backlog(source)
                tool.switch()
                summary = tool.summary()
            marks.remove()
            print(f"    migrated {summary['keys']} keys; the cutover took {summary['pause_seconds']:.2f} s")
            for library, count in application.check_backlog(target).items():
                print(f"    {library}: {count} jobs waiting")
                if count < jobs / 2:
                    raise Failure(f"the {library} backlog was too small at the cutover; raise --jobs")

        print(f"{old.version()}, with a backlog of {jobs} jobs per library")
        application.fill(old, jobs)
        migrate("import", old, cluster)
        if old.accepts_writes():
            raise Failure("the import did not block writes on the old server")
        old.client.config_set("min-replicas-to-write", 0)
        migrate("export", cluster, old, "--delete")
        if old.client.keys("mark:*"):
            raise Failure("the export left behind keys that were deleted in the cluster")
        application.drain(old)
        application.check_each_job_ran_once()


def _kill_tool(tool, marks):
    marks.advance(tool)
    step(tool, tool.stop)
    marks.check_fault_timing("killed the tool")


def _kill_leader(tool, marks, cluster):
    marks.advance(tool)
    leader = cluster.leader()
    step(tool, lambda: cluster.kill(leader))
    marks.check_fault_timing(f"killed the leader {leader.name}")
    tool.send_signal(signal.SIGCONT)
    cluster.restart_node(leader)
