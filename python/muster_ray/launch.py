"""Runs one replica of a RayJob: its Ray node and, on the head, the driver.

The shim writes this file beside `settings.json`, which the coordinator derives from the manifest.
It runs with the job's Python. Ray's daemons live in a session of their own, so that the signal
that stops the replica reaches the driver while its cluster still works.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import importlib.metadata
import json
import multiprocessing
import os
import shlex
import shutil
import signal
import site
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http import HTTPStatus
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, NoReturn
from unittest import mock

# The first version with token authentication. Earlier ones ignore RAY_AUTH_MODE.
OLDEST_RAY = (2, 52)
# Earlier versions attach a driver to any Ray node that has the address of its machine.
OLDEST_RAY_PREFERRING_HEAD = (2, 54)
NEWEST_TESTED_RAY = "2.61"
POLL_SECONDS = 0.05
STATUS_POLL_SECONDS = 0.5
CONNECT_SECONDS = 3
JOIN_SECONDS = 600
# Ray's own limits, of a minute or less, are too short for a busy node or a slow file system.
START_TIMEOUTS = {
    "RAY_DASHBOARD_STARTUP_TIMEOUT_S": JOIN_SECONDS,
    "RAY_DASHBOARD_SUBPROCESS_MODULE_WAIT_READY_TIMEOUT": JOIN_SECONDS,
    "RAY_agent_register_timeout_ms": JOIN_SECONDS * 1000,
}
# Longer than the coordinator takes to notice a lost machine.
LOST_NODE_SECONDS = 45
# Ray's default share of the memory, and the least that it accepts.
OBJECT_STORE_SHARE = 0.3
MIN_OBJECT_STORE_BYTES = 80 << 20
# Not TMPDIR, because the paths of Ray's sockets must fit in 107 bytes.
TEMPORARY_ROOT = Path("/tmp")
FOLDER_PREFIX = "muster-ray-"
LOG_TAIL_LINES = 15
# From 128 on, an exit code restarts the gang.
EXIT_NODE_FAILED = 143
# Every other option of `ray start` that is true or false is a flag without a value.
BOOLEAN_OPTIONS = ("include-dashboard", "include-log-monitor", "log-color")
ESSENTIAL_PROCESSES = ("gcs_server", "raylet")

Address = tuple[str, int]


class JobApiError(Exception):
    """Ray's job API has failed, through no fault of the driver."""


@dataclass(frozen=True)
class Settings:
    """The contents of `settings.json`."""

    node_address: str
    cores: int
    options: dict[str, str]
    grace_seconds: int
    # The size of the gang and the driver; None in a worker.
    head: dict[str, Any] | None

    @staticmethod
    def read() -> Settings:
        file = json.loads(Path(__file__).with_name("settings.json").read_text(encoding="utf-8"))
        group = file["group"]
        return Settings(
            node_address=file["nodeAddress"],
            cores=file["cores"],
            options=group["options"],
            grace_seconds=group["graceSeconds"],
            head=group.get("head"),
        )

    @property
    def is_loopback(self) -> bool:
        return self.node_address in ("127.0.0.1", "::1")


def say(message: str) -> None:
    print(f"muster: {message}", file=sys.stderr, flush=True)


def refuse(message: str) -> NoReturn:
    # A job's status shows the last exception of its program.
    raise RuntimeError(message) from None


def exit_like(status: int) -> NoReturn:
    """Ends as a child did, because Muster tells a killed program from one that has failed."""
    if status < 0:
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status if status >= 0 else 128 - status)


def head_address() -> Address:
    host, _, port = os.environ["RAY_ADDRESS"].rpartition(":")
    return host.strip("[]"), int(port)


def is_listening(address: Address) -> bool:
    try:
        socket.create_connection(address, CONNECT_SECONDS).close()
    except OSError:
        return False
    return True


def minor_version(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in version.split(".")[:2])


def check_installation(settings: Settings) -> None:
    try:
        version = importlib.metadata.version("ray")
    except importlib.metadata.PackageNotFoundError:
        refuse(
            f"{sys.executable} has no Ray; install ray[default] there, or add it with --packages "
            "or the annotation muster.dev/packages"
        )
    if minor_version(version) < OLDEST_RAY:
        refuse(
            f"Ray {version} has no token authentication, so anybody could run code in this job; "
            "use Ray {}.{} or later".format(*OLDEST_RAY)
        )
    if os.environ.get("RAY_AUTH_MODE") != "token" or not os.environ.get("RAY_AUTH_TOKEN"):
        refuse("the job's token is missing; leave RAY_AUTH_MODE and RAY_AUTH_TOKEN as they are")

    declared = settings.head and settings.head["rayVersion"]
    if declared and declared != version:
        say(f"warning: rayVersion is {declared}, but the job runs Ray {version}")


@contextlib.contextmanager
def temporary_folder() -> Iterator[Path]:
    """Provides a private folder, and removes those that killed launchers have left."""
    for other in TEMPORARY_ROOT.glob(f"{FOLDER_PREFIX}*"):
        with contextlib.suppress(OSError):
            # Another user's lock may be a FIFO, on which `open` would block.
            if other.lstat().st_uid != os.getuid():
                continue
            # NFS grants an exclusive lock only to a writer.
            with open(other / "lock", "r+") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(other)

    folder = Path(tempfile.mkdtemp(prefix=FOLDER_PREFIX, dir=TEMPORARY_ROOT))
    try:
        with open(folder / "new", "w") as lock:
            # Other launchers must never find the file unlocked.
            fcntl.flock(lock, fcntl.LOCK_EX)
            (folder / "new").rename(folder / "lock")
            yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def start_options(settings: Settings) -> dict[str, str]:
    """Returns the options of `ray start`. No port is fixed, so Ray nodes can share a machine."""
    options = {
        "num-cpus": str(settings.cores),
        "min-worker-port": "0",
        "max-worker-port": "0",
        "dashboard-agent-listen-port": "0",
    }
    if settings.options.get("memory", "").isdigit():
        # Ray would take its share of the whole machine.
        share = int(int(settings.options["memory"]) * OBJECT_STORE_SHARE)
        size = min(share, int(shutil.disk_usage("/dev/shm").free * 0.95))
        options["object-store-memory"] = str(max(size, MIN_OBJECT_STORE_BYTES))

    if settings.head:
        options["head"] = "true"
        options["port"] = str(head_address()[1])
        options["no-monitor"] = "true"
        options["disable-usage-stats"] = "true"
        options["dashboard-host"] = settings.node_address
        options["dashboard-port"] = "0"
        if settings.head["driver"]["submission"]:
            # By default, Ray carries on if the dashboard and its job API cannot start.
            options["include-dashboard"] = "true"
    else:
        options["address"] = os.environ["RAY_ADDRESS"]
    options["node-ip-address"] = settings.node_address

    for name, value in settings.options.items():
        # KubeRay passes the values through a shell, so manifests quote them for one.
        text = " ".join(shlex.split(value)) if value.startswith(("'", '"')) else value
        options[name] = os.path.expandvars(text)
    return options


def as_arguments(options: dict[str, str]) -> list[str]:
    arguments = []
    for name, value in options.items():
        if name in BOOLEAN_OPTIONS or value.lower() not in ("true", "false"):
            arguments.append(f"--{name}={value}")
        elif value.lower() == "true":
            arguments.append(f"--{name}")
    return arguments


def start_ray(settings: Settings, folder: Path) -> Any:
    """Runs `ray start` in this process, and returns Ray's `Node`."""
    from ray._private import node, ray_constants, services
    from ray.scripts import scripts

    os.environ["RAY_TMPDIR"] = str(folder)
    (folder / "ray").mkdir()
    started = []

    class Node(node.Node):  # type: ignore[misc]
        def __init__(self, parameters: Any, **keywords: Any) -> None:
            # `ray start` has no way to turn off Ray Client's fixed port, and a worker would use
            # the path of the head's folder.
            parameters.ray_client_server_port = None
            parameters.temp_dir = parameters.temp_dir or str(folder / "ray")
            started.append(self)
            super().__init__(parameters, **keywords)

        def start_ray_processes(self) -> None:
            # For port 0, Ray 2.52 announces one free port and lets its agent take another.
            self._ray_params.dashboard_agent_listen_port = self.dashboard_agent_listen_port

            # Ray would wait for only 30 s, in a loop that takes a whole core.
            super().start_ray_processes()
            wait_until(self.is_registered, "Ray's node has not started")

        def is_registered(self) -> bool:
            exit_if_ray_has_ended(self)
            return self.node_id in [key.hex() for key in self.get_gcs_client().get_all_node_info()]

        def start_api_server(self, **keywords: Any) -> None:
            # It takes longer than all else, and workers can join in the meantime.
            self.api_server_options = keywords

        def start_deferred_api_server(self) -> None:
            # Even with usage reports off, this server asks the metadata services of the clouds
            # where it runs, unless it finds a cluster configuration in the home directory.
            (folder / "ray_bootstrap_config.yaml").write_text("{}\n")
            variables = {
                "HOME": str(folder),
                "PYTHONUSERBASE": site.getuserbase(),
                # It also reports that reports are off. No request can be made to this URL.
                "RAY_USAGE_STATS_REPORT_URL": "disabled:",
            }
            with mock.patch.dict(os.environ, variables):
                super().start_api_server(**self.api_server_options)

    for method in ("start_api_server", "start_ray_processes"):
        # Overriding a method that Ray has renamed would have no effect.
        getattr(node.Node, method)
    if not settings.head:
        wait_for_head()

    with (
        mock.patch.object(node, "Node", Node),
        # Ray would replace a loopback address with that of the default route.
        mock.patch.object(services, "get_node_ip_address", lambda *_: settings.node_address),
        mock.patch.object(ray_constants, "ENABLE_RAY_CLUSTER", True),
        # Ray's advice on how to add nodes and stop them does not apply.
        mock.patch.object(scripts.cli_logger, "_print", print_warnings),
    ):
        scripts.start.main(as_arguments(start_options(settings)), standalone_mode=False)
    if settings.head:
        started[0].start_deferred_api_server()
    return started[0]


def wait_for_head() -> None:
    """A worker gives up if the head's own Ray node does not register within seconds."""
    from ray._raylet import GcsClient

    wait_until(lambda: is_listening(head_address()), "the head does not listen")
    client = GcsClient(address=os.environ["RAY_ADDRESS"])
    wait_until(lambda: bool(client.get_all_node_info()), "the head has not started")


def print_warnings(message: str, _level_str: str = "INFO", **_: object) -> None:
    if _level_str not in ("INFO", "SUCC", "VINFO"):
        print(message, file=sys.stderr)


def wait_until(condition: Callable[[], bool], problem: str) -> None:
    deadline = time.monotonic() + JOIN_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            refuse(
                f"{problem} after {JOIN_SECONDS} s; the nodes must reach each other on all ports"
            )
        time.sleep(POLL_SECONDS)


def exit_if_ray_has_ended(node: Any) -> None:
    for name in ESSENTIAL_PROCESSES:
        for entry in node.all_processes.get(name, []):
            status = entry.process.poll()
            if status is not None:
                say(f"Ray's {name} has ended with status {status}")
                logs = Path(node.get_logs_dir_path())
                if name == "raylet":
                    # The raylet ends with its agent, and only the agent's log says why.
                    print_log_tails(logs, "dashboard_agent")
                print_log_tails(logs, name)
                exit_like(status if status < 0 else EXIT_NODE_FAILED)


def print_log_tails(logs: Path, process: str) -> None:
    for file in sorted(logs.glob(f"{process}.*")):
        lines = file.read_text(errors="replace").splitlines()
        # The frames of a stack trace would displace the reason for a crash.
        messages = [line for line in lines if line and "[0x" not in line]
        for line in messages[-LOG_TAIL_LINES:]:
            print(f"{file.name}: {line}", file=sys.stderr)


def wait_for_workers(node: Any, size: int) -> list[Any]:
    """Returns the records of all Ray nodes, so that the driver never sees part of its cluster."""
    members: list[Any] = []

    def have_joined() -> bool:
        exit_if_ray_has_ended(node)
        records = node.get_gcs_client().get_all_node_info().values()
        members[:] = [record for record in records if record.state == record.ALIVE]
        return len(members) >= size

    wait_until(have_joined, f"not all {size} Ray nodes have joined")
    return members


def check_driver_fits(submission: dict[str, Any], members: list[Any]) -> None:
    needed = dict(submission.get("entrypoint_resources", {}))
    for name in ("CPU", "GPU"):
        if amount := submission.get(f"entrypoint_num_{name.lower()}s"):
            needed[name] = amount
    for member in members:
        if all(member.resources_total.get(name, 0) >= needed[name] for name in needed):
            return
    refuse(f"no Ray node has the resources of the entrypoint, {needed}; ask for less")


def warn_of_unreachable_neighbors(settings: Settings, members: list[Any]) -> None:
    """Isolated replicas each have their own /tmp, which holds the sockets of their Ray nodes."""
    version = importlib.metadata.version("ray")
    if minor_version(version) < OLDEST_RAY_PREFERRING_HEAD and any(
        member.node_manager_address == settings.node_address
        and not os.path.exists(member.raylet_socket_name)
        for member in members
    ):
        say(
            f"warning: Ray {version} may attach the driver to a worker on the head's machine, "
            "whose sockets it cannot reach, so that ray.init() fails; give the head a machine of "
            "its own, or use Ray {}.{} or later".format(*OLDEST_RAY_PREFERRING_HEAD)
        )


def run_node(settings: Settings, folder: Path, launcher: Connection) -> None:
    """Starts Ray, and ends when Ray does. The head sends the addresses of all nodes."""
    os.setsid()
    for name, timeout in START_TIMEOUTS.items():
        os.environ.setdefault(name, str(timeout))

    try:
        node = start_ray(settings, folder)
    except (AttributeError, ImportError, IndexError, TypeError) as error:
        raise RuntimeError(
            f"Muster cannot start Ray {importlib.metadata.version('ray')} ({error}); its "
            f"internals may have changed, so use ray[default] {NEWEST_TESTED_RAY}"
        ) from error
    if settings.head:
        members = wait_for_workers(node, settings.head["size"])
        check_driver_fits(settings.head["driver"]["submission"], members)
        warn_of_unreachable_neighbors(settings, members)
        dashboard = f"; its dashboard is at http://{node.webui_url}" if node.webui_url else ""
        say(f"Ray is ready on {len(members)} of {settings.head['size']} nodes{dashboard}")
        launcher.send([(peer.node_manager_address, peer.node_manager_port) for peer in members])

    while True:
        exit_if_ray_has_ended(node)
        time.sleep(POLL_SECONDS)


def submit_job(entrypoint: str, submission: dict[str, Any]) -> tuple[Any, str]:
    """Returns a client of Ray's job API, and the ID of the job."""
    from ray.job_submission import JobSubmissionClient
    from requests import RequestException

    class Client(JobSubmissionClient):  # type: ignore[misc]
        def _raise_error(self, response: Any) -> None:
            # Ray raises the same exception for a bad request and for a failure of its own.
            if response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR:
                raise JobApiError(response.text)
            super()._raise_error(response)

    # The requests carry the token. The driver gets its variables from the Ray node, not from here.
    os.environ["no_proxy"] = "*"
    try:
        client = Client()
        return client, client.submit_job(entrypoint=entrypoint, **submission)
    except (ConnectionError, RequestException) as error:
        raise JobApiError(repr(error)) from error


def follow_job(client: Any, job: str) -> Any:
    """Prints the output of a job until it ends, and returns Ray's `JobDetails`."""
    printed = 0

    async def follow_output() -> None:
        nonlocal printed
        async for text in client.tail_job_logs(job):
            print(text, end="", flush=True)
            printed += len(text)

    try:
        asyncio.run(follow_output())
        # With token authentication, Ray 2.52 closes the stream at once. Every version closes it
        # normally if it breaks behind the dashboard.
        has_printed_all = printed > 0 and client.get_job_info(job).status.is_terminal()
    except Exception as error:
        say(f"warning: the rest of the driver's output follows when it has ended: {error!r}")
        has_printed_all = False

    try:
        while not (info := client.get_job_info(job)).status.is_terminal():
            time.sleep(STATUS_POLL_SECONDS)
    except Exception as error:
        # Ray has accepted the job, and reports the driver's failures only through its status.
        raise JobApiError(repr(error)) from error

    if not has_printed_all:
        try:
            print(client.get_job_logs(job)[printed:], end="", flush=True)
        except Exception as error:
            # The driver has ended, and must not run again because of this.
            say(f"warning: Ray cannot return the output of the driver: {error!r}")
    return info


def submit_driver(entrypoint: str, submission: dict[str, Any]) -> int:
    """Runs the driver through Ray's job API, prints its output, and returns its exit status."""
    from ray.job_submission import JobStatus

    try:
        client, job = submit_job(entrypoint, submission)
        signal.signal(signal.SIGTERM, lambda *_: client.stop_job(job))
        info = follow_job(client, job)
    except JobApiError as error:
        say(f"Ray's job API has failed: {error}")
        return EXIT_NODE_FAILED

    if info.status == JobStatus.SUCCEEDED:
        return 0
    if info.status == JobStatus.STOPPED:
        return -signal.SIGTERM
    if info.error_type == "JOB_SUPERVISOR_ACTOR_DIED":
        say(f"Ray has lost the driver: {info.message}")
        return EXIT_NODE_FAILED
    if not info.driver_exit_code:
        refuse(f"Ray could not run the driver: {info.message}")
    return int(info.driver_exit_code)


def run_driver(driver: dict[str, Any]) -> NoReturn:
    os.setsid()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    restart_arguments = sys.argv[sys.argv.index("--") + 1 :]
    entrypoint = " ".join([driver["entrypoint"], *map(shlex.quote, restart_arguments)])
    if driver["submission"]:
        exit_like(submit_driver(entrypoint, driver["submission"]))

    # Python ignores this signal, and the shell would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvp("bash", ["bash", "-c", entrypoint])


def signal_group(leader: BaseProcess, number: int) -> bool:
    """Returns whether the group has any process."""
    assert leader.pid is not None
    try:
        os.killpg(leader.pid, number)
    except ProcessLookupError:
        return False
    return True


def stop_driver(driver: BaseProcess) -> None:
    """Waits for the whole group, because a shell ends before the program that it has started."""
    if not signal_group(driver, signal.SIGTERM):
        # It has not created its group yet, or has ended.
        driver.kill()
    driver.join()
    while signal_group(driver, 0):
        time.sleep(POLL_SECONDS)


def kill_session(leader: BaseProcess) -> None:
    """Some of Ray's processes have groups of their own."""
    leader.kill()
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if os.getsid(int(name)) == leader.pid:
                os.kill(int(name), signal.SIGKILL)


class Replica:
    """The process that runs the Ray node, and the request to stop."""

    def __init__(self, settings: Settings, folder: Path) -> None:
        self.processes = multiprocessing.get_context("fork")
        # With both ends open here, the pipe becomes readable only through a message.
        self.members, self.sender = self.processes.Pipe(duplex=False)
        self.node = self.processes.Process(target=run_node, args=(settings, folder, self.sender))
        self.node.start()
        self.is_stopping = False
        signal.signal(signal.SIGTERM, self.request_stop)

    def request_stop(self, *_: object) -> None:
        self.is_stopping = True

    def wait(self, is_done: Callable[[], bool]) -> int | None:
        """Waits for a condition. Returns an exit status if the replica has to end first."""
        while self.node.is_alive():
            if self.is_stopping:
                return -signal.SIGTERM
            if is_done():
                return None
            self.node.join(POLL_SECONDS)
        return self.node.exitcode or EXIT_NODE_FAILED

    def run_worker(self, grace_seconds: int) -> int:
        status = self.wait(lambda: False)
        # The driver may need its actors to save its state.
        deadline = time.monotonic() + grace_seconds
        while self.node.is_alive() and time.monotonic() < deadline and is_listening(head_address()):
            self.node.join(POLL_SECONDS)
        return status or EXIT_NODE_FAILED

    def run_head(self, settings: dict[str, Any]) -> int:
        if status := self.wait(self.members.poll):
            return status
        members: list[Address] = self.members.recv()

        driver = self.processes.Process(target=run_driver, args=(settings,))
        driver.start()
        if status := self.wait(lambda: not driver.is_alive()):
            if self.is_stopping:
                stop_driver(driver)
            signal_group(driver, signal.SIGKILL)
            return status

        driver.join()
        assert driver.exitcode is not None
        if driver.exitcode != 0 and not all(map(is_listening, members)):
            # The failure of that node restarts the gang, whereas the driver's would end the job.
            say("the driver has failed after the loss of a Ray node")
            deadline = time.monotonic() + LOST_NODE_SECONDS
            return self.wait(lambda: time.monotonic() > deadline) or EXIT_NODE_FAILED
        return driver.exitcode


def main() -> NoReturn:
    settings = Settings.read()
    check_installation(settings)
    if settings.is_loopback:
        # Despite its name, this keeps Ray on loopback on any system.
        os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"

    with temporary_folder() as folder:
        replica = Replica(settings, folder)
        if settings.head:
            status = replica.run_head(settings.head["driver"])
        else:
            status = replica.run_worker(settings.grace_seconds)
        # Ray must not write to the folder while it is removed.
        kill_session(replica.node)
    exit_like(status)


if __name__ == "__main__":
    main()
