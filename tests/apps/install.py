"""Installs the applications' packages, and builds the programs that are written in Java or Go."""

import fcntl
import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve() / "apps"


def run(*words: str | Path, cwd: Path | None = None) -> None:
    if subprocess.run(words, cwd=cwd, stdout=sys.stderr).returncode:
        sys.exit(f"failed: {shlex.join(map(str, words))}")


def version(installer: str, package: str, project: str) -> str:
    if installer == "pip":
        return dict(line.split("==") for line in (HERE / "constraints.txt").read_text().lower().split())[package]
    if installer == "npm":
        return json.loads((HERE / "package.json").read_text())["dependencies"][package]
    if installer == "maven":
        pom = ElementTree.parse(HERE / "java" / project / "pom.xml")
        return pom.findtext(f".//*[{{*}}artifactId='{package}']/{{*}}version", "")
    if installer == "go":
        return re.findall(rf"{re.escape(package)} v(\S+)", (HERE / "go/go.mod").read_text())[0]
    return debian_version(package).split("+")[0]


def debian_version(package: str) -> str:
    """Empty unless the package is installed."""
    query = ["dpkg-query", "--show", "--showformat", "${db:Status-Status} ${Version}", package]
    status, _, number = subprocess.run(query, capture_output=True, text=True).stdout.partition(" ")
    return number if status == "installed" else ""


def pip(packages: list[str]) -> None:
    if not (TOOLS / "bin/pip").exists():
        run(sys.executable, "-m", "venv", TOOLS)
    run(TOOLS / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile",
        "--constraint", HERE / "constraints.txt", *packages)


def npm() -> None:
    shutil.copy(HERE / "package.json", TOOLS)
    run("npm", "install", "--silent", "--no-fund", "--no-audit", "--prefix", TOOLS)


def apt(packages: list[str]) -> None:
    if missing := [name for name in packages if not debian_version(name)]:
        if os.geteuid() != 0:
            sys.exit(f"missing: apt-get install {' '.join(missing)}")
        run("apt-get", "update", "--quiet")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "--quiet", "--yes",
            "--no-install-recommends", *missing)


def if_changed(name: str, sources: Iterable[Path], build: Callable[[], None]) -> None:
    """Builds unless the last build of this name had the same sources, and this file's commands."""
    digest = hashlib.sha256()
    for path in sorted([*sources, Path(__file__).resolve()]):
        if path.is_file():
            digest.update(bytes(path) + path.read_bytes())
    (TOOLS / "built").mkdir(exist_ok=True)
    with open(TOOLS / "built" / name, "a+") as stamp:
        # Runs on different ports share their builds.
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        if stamp.read() != digest.hexdigest():
            stamp.truncate(0)
            build()
            stamp.write(digest.hexdigest())


def maven(project: str) -> None:
    """Makes the command `java-PROJECT` from java/PROJECT."""
    source, target = HERE / "java" / project, TOOLS / "java" / project
    classes, libraries = target / "classes", target / "lib"
    code = [HERE / "java/Checks.java", *source.rglob("*.java")]

    def fetch() -> None:
        shutil.rmtree(target, ignore_errors=True)
        target.mkdir(parents=True)
        # Maven writes beside the file.
        shutil.copy(source / "pom.xml", target)
        run("mvn", "--quiet", "--batch-mode", "dependency:copy-dependencies", f"-DoutputDirectory={libraries}", cwd=target)

    def build() -> None:
        shutil.rmtree(classes, ignore_errors=True)
        if (source / "resources").exists():
            shutil.copytree(source / "resources", classes)
        run("javac", "-encoding", "UTF-8", "-parameters", "-Xlint:all,-processing,-path,-classfile", "-Werror",
            "-cp", f"{libraries}/*", "-d", classes, *code)
        # In so short a run, the optimizing compiler would only take cores from the servers.
        java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{classes}:{libraries}/*", "apps.Main"]
        launcher = TOOLS / "bin" / f"java-{project}"
        launcher.write_text(f'#!/bin/sh\nexec {shlex.join(java)} "$@"\n')
        launcher.chmod(0o755)

    if_changed(f"java-{project}-libraries", [source / "pom.xml"], fetch)
    if_changed(f"java-{project}", {*code, *source.rglob("*")}, build)


def go(project: str) -> None:
    """Makes the command `PROJECT` from go/PROJECT."""
    module, folders = HERE / "go", ["./checks", f"./{project}"]

    def build() -> None:
        if difference := subprocess.run(["gofmt", "-d", *folders], cwd=module, stdout=subprocess.PIPE, text=True).stdout:
            sys.exit(f"{difference}run gofmt -w in {module}")
        run("go", "vet", *folders, cwd=module)
        run("go", "build", "-o", TOOLS / "bin" / project, f"./{project}", cwd=module)

    sources = [path for folder in folders for path in (module / folder).rglob("*")]
    if_changed(f"go-{project}", [module / "go.mod", module / "go.sum", *sources], build)
