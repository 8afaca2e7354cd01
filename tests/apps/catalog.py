"""The applications: how each is installed and started."""

import contextlib
import os
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

import install
from install import HERE, TOOLS


@dataclass
class App:
    name: str
    # `pip`, `npm`, `apt`, `maven` or `go`.
    installer: str
    # The first is the application itself. For `maven` and `go` it is the only one: pom.xml and go.mod have the rest.
    packages: str
    # With the argument `check`, prints a line `passed: NAME` or `failed: NAME: REASON` for each check.
    program: str
    # Runs beside the program.
    worker: str = ""
    # `redis` or `memcached`.
    protocol: str = "redis"
    # Whether its checks get SENTINEL_PORTS and CLUSTER_PORTS beside PORT.
    all_modes: bool = False
    # Only checks that hang take so long.
    timeout_s: int = 120

    @property
    def project(self) -> str:
        """Its folder in java/ or go/."""
        return self.program.split()[0].removeprefix("java-")

    def version(self) -> str:
        return install.version(self.installer, self.packages.split()[0], self.project)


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
    App("spring-boot", "maven", "spring-boot-starter-parent", "java-spring-boot", all_modes=True, timeout_s=400),
    App("redisson", "maven", "redisson", "java-redisson", all_modes=True, timeout_s=400),
    App("jcache-tck", "maven", "cache-tests", "java-jcache-tck", timeout_s=600),
    App("go-redis", "go", "github.com/redis/go-redis/v9", "go-redis", all_modes=True),
    App("rueidis", "go", "github.com/redis/rueidis", "rueidis", all_modes=True),
    App("asynq", "go", "github.com/hibiken/asynq", "asynq", all_modes=True, timeout_s=240),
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
    App("gomemcache", "go", "github.com/bradfitz/gomemcache", "gomemcache", protocol="memcached"),
    App("spymemcached", "maven", "spymemcached", "java-memcached spymemcached", protocol="memcached"),
    App("xmemcached", "maven", "xmemcached", "java-memcached xmemcached", protocol="memcached"),
]}


def prepare(apps: list[App]) -> None:
    """Installs what these applications need and is not there yet."""
    def packages(installer: str) -> list[str]:
        return sorted({name for app in apps if app.installer == installer for name in app.packages.split()})

    (TOOLS / "bin").mkdir(parents=True, exist_ok=True)
    if packages("pip"):
        install.pip(packages("pip"))
    if packages("npm"):
        install.npm()
    install.apt(packages("apt"))
    for app in apps:
        if app.installer == "maven":
            install.maven(app.project)
        if app.installer == "go":
            install.go(app.project)


def spaced(ports: list[int]) -> str:
    """Ports as the programs read them from a variable."""
    return " ".join(map(str, ports))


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

    def start(self, name: str, command: str, output: int | None = None) -> subprocess.Popen:
        with open(self.folder / f"{name}.log", "w") as log:
            process = subprocess.Popen(command.split(), cwd=self.folder, env=self.environment, start_new_session=True,
                                       stdin=subprocess.PIPE, stdout=output or log, stderr=log, bufsize=0)
        self.callback(kill_group, process)
        return process


def kill_group(process: subprocess.Popen) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
