"""The applications: how each is installed and started."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve() / "apps"


@dataclass
class App:
    name: str
    # `pip`, `npm` or `apt`.
    installer: str
    # The first is the application itself.
    packages: str
    # With the argument `check`, prints a line `passed: NAME` or `failed: NAME: REASON` for each check.
    program: str
    # Runs beside the program.
    worker: str = ""
    # `redis` or `memcached`.
    protocol: str = "redis"

    def version(self) -> str:
        package = self.packages.split()[0]
        if self.installer == "pip":
            return dict(line.split("==") for line in (HERE / "constraints.txt").read_text().lower().split())[package]
        if self.installer == "npm":
            return json.loads((HERE / "package.json").read_text())["dependencies"][package]
        return debian_version(package).split("+")[0]


APPS = {app.name: app for app in [
    # kombu imports `packaging` without requiring it.
    App("celery", "pip", "celery redis packaging", "python celery_app.py", "celery --app celery_app worker"),
    App("rq", "pip", "rq", "python rq_app.py", "rq worker --config rq_app --with-scheduler"),
    App("sidekiq", "apt", "ruby-sidekiq", "ruby sidekiq_app.rb", "sidekiq --require ./sidekiq_app.rb"),
    App("bullmq", "npm", "bullmq ioredis", "node bullmq_app.js", "node bullmq_app.js work"),
    App("laravel", "apt", "php-laravel-framework php-cli php-redis", "php laravel_app.php"),
    App("django", "pip", "django redis", "python django_app.py redis.RedisCache"),
    App("cacheops", "pip", "django-cacheops", "python cacheops_app.py"),
    App("flask-limiter", "pip", "flask-limiter redis", "python flask_limiter_app.py"),
    App("redis-py-cache", "pip", "redis", "python redis_py_cache.py"),
    App("node-redis-cache", "npm", "redis", "node node_redis_cache.js"),
    App("memccapable", "apt", "libmemcached-tools", "python3 memccapable_app.py", protocol="memcached"),
    App("pymemcache", "pip", "pymemcache pytest", "python pymemcache_app.py", protocol="memcached"),
    App("pymemcache-pool", "pip", "pymemcache", "python memcached_pool_app.py client", protocol="memcached"),
    App("twemproxy", "apt", "nutcracker python3-pymemcache", "/usr/bin/python3 memcached_pool_app.py twemproxy",
        protocol="memcached"),
    App("django-pymemcache", "pip", "django pymemcache", "python django_app.py memcached.PyMemcacheCache",
        protocol="memcached"),
    App("django-pylibmc", "pip", "django pylibmc", "python django_app.py memcached.PyLibMCCache", protocol="memcached"),
    App("rails-dalli", "apt", "ruby-dalli ruby-activesupport", "ruby rails_cache_app.rb", protocol="memcached"),
    App("php-sessions", "apt", "php-memcached php-cli", "php php_sessions_app.php", protocol="memcached"),
]}


def debian_version(package: str) -> str:
    """Empty unless the package is installed."""
    query = ["dpkg-query", "--show", "--showformat", "${db:Status-Status} ${Version}", package]
    status, _, version = subprocess.run(query, capture_output=True, text=True).stdout.partition(" ")
    return version if status == "installed" else ""


def install(apps: list[App]) -> None:
    """Installs what these applications need and is not there yet."""
    def packages(installer: str) -> list[str]:
        return sorted({name for app in apps if app.installer == installer for name in app.packages.split()})

    def run(*words: str | Path) -> None:
        subprocess.run(words, check=True, stdout=sys.stderr)

    TOOLS.mkdir(parents=True, exist_ok=True)
    if names := packages("pip"):
        if not (TOOLS / "bin/pip").exists():
            run(sys.executable, "-m", "venv", TOOLS)
        run(TOOLS / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile",
            "--constraint", HERE / "constraints.txt", *names)
    if packages("npm"):
        shutil.copy(HERE / "package.json", TOOLS)
        run("npm", "install", "--silent", "--no-fund", "--no-audit", "--prefix", TOOLS)
    if names := [name for name in packages("apt") if not debian_version(name)]:
        if os.geteuid() != 0:
            sys.exit(f"missing: apt-get install {' '.join(names)}")
        run("apt-get", "update", "--quiet")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "--quiet", "--yes",
            "--no-install-recommends", *names)


class Workspace(contextlib.ExitStack):
    """A folder with a copy of the programs, and the processes started in it. They end with the `with` block."""

    def __init__(self, app: App, folder: Path, **variables: str):
        super().__init__()
        self.app, self.folder = app, folder
        shutil.copytree(HERE / "programs", folder)
        # Nothing else is inherited: a variable such as CELERY_BROKER_URL would send the jobs to another server.
        self.environment = variables | {
            "PATH": f"{TOOLS}/bin:{os.environ['PATH']}",
            "NODE_PATH": f"{TOOLS}/node_modules",
            "HOME": str(folder),
            "LANG": "C.UTF-8",
        }

    def start(self, name: str, command: str) -> subprocess.Popen:
        with open(self.folder / f"{name}.log", "w") as log:
            process = subprocess.Popen(command.split(), cwd=self.folder, env=self.environment, start_new_session=True,
                                       stdin=subprocess.PIPE, stdout=log, stderr=log, bufsize=0)
        self.callback(kill_group, process)
        return process


def kill_group(process: subprocess.Popen) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
