"""Moves running job queues into a cluster and out again, under faults. Each job must run exactly once."""

import signal
from contextlib import closing

from application import Application
from marks import Marks, step
from processes import Failure
from servers import empty_cluster, old_server
from tool import READY, Tool


def move_in_and_out(setup, name, jobs):
    with old_server(setup, name) as old, empty_cluster(setup) as cluster, closing(Application(setup.folder)) as programs:

        def move(verb, option, source, target):
            print(f"  {verb}")
            arguments = [verb, old.url, option]
            marks = Marks(verb, source, target)
            programs.start(source)
            with Tool(cluster, arguments, setup.folder / f"{verb}-killed.log") as tool:
                _kill_tool(tool, marks)
            with Tool(cluster, arguments, setup.folder / f"{verb}.log") as tool:
                _kill_leader(tool, marks, cluster)
                tool.wait_for(READY)
                programs.wait_for_success()
                programs.stop()
                # If this fails, a job was lost before the switch, and not by the tool.
                programs.check_backlog(source)
                tool.switch()
                summary = tool.summary()
            marks.remove()
            print(f"    moved {summary['keys']} keys; the switch took {summary['pause_seconds']:.2f} s")
            for library, count in programs.check_backlog(target).items():
                print(f"    {library}: {count} jobs wait")
                if count < jobs / 2:
                    raise Failure(f"the backlog of {library} was too small at the switch; raise JOBS")

        print(f"{old.version()}, with a backlog of {jobs} jobs for each library")
        programs.fill(old, jobs)
        move("import", "--block-source", old, cluster)
        old.client.config_set("min-replicas-to-write", 0)
        move("export", "--delete", cluster, old)
        if old.client.keys("mark:*"):
            raise Failure("the export has left keys that were deleted in the cluster")
        programs.drain(old)
        programs.check_each_job_ran_once()


def _kill_tool(tool, marks):
    marks.advance(tool)
    step(tool, tool.end)
    marks.prove("killed the tool")


def _kill_leader(tool, marks, cluster):
    marks.advance(tool)
    leader = cluster.leader()
    step(tool, lambda: cluster.kill(leader))
    marks.prove(f"killed the leader {leader.name}")
    tool.send_signal(signal.SIGCONT)
    cluster.start_again(leader)
