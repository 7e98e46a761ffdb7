"""Installs the packages of a program into a cache folder. Nothing is installed on the machine, and no package's scripts run."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def output(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def with_dependencies(packages):
    """These packages, then what they need and this machine lacks."""
    plan = output("apt-get", "--simulate", "--no-install-recommends", "install", *packages) if packages else ""
    return list(dict.fromkeys(packages + [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]))


class Installer:
    def __init__(self, cache, takes_newest):
        self.cache, self.takes_newest, self.has_lists = cache, takes_newest, False
        cache.mkdir(parents=True, exist_ok=True)

    def environment(self, program):
        """Installs what is missing, and answers with the environment in which the program is found."""
        roots = self.debian("sid", program.get("sid", [])) + self.debian("stable", with_dependencies(program.get("stable", [])))
        roots += [self.registry(kind, program[kind]) for kind in ("pypi", "conda", "npm") if kind in program]

        def folders(*names):
            return ":".join(str(root / name) for root in roots for name in names if (root / name).is_dir())

        return os.environ | {
            "PATH": f"{folders('usr/bin', 'usr/sbin', 'bin', 'usr/lib/postgresql/15/bin')}:{os.environ['PATH']}",
            "LD_LIBRARY_PATH": folders("usr/lib/x86_64-linux-gnu", "lib/x86_64-linux-gnu"),
            "GOPATH": folders("usr/share/gocode"),
            "NODE_PATH": folders("node_modules"),
            "PERL5LIB": folders("usr/share/perl5", "usr/lib/x86_64-linux-gnu/perl5/5.36"),
            "GOCACHE": str(self.cache / "go-build"),
            "AS_USER": "unshare --map-user=65534 --map-group=65534" if os.geteuid() == 0 else "",
            "ROOT": str(roots[0]) if roots else "",
        }

    def wanted(self, package):
        return package.split("=")[0] if self.takes_newest else package

    def debian(self, suite, packages):
        """The folders into which these packages are unpacked. Those of sid are programs in Go or sources, which run on any Debian."""
        roots = {package: self.cache / suite / package.replace(":", "_") for package in map(self.wanted, packages)}
        if missing := [package for package, root in roots.items() if not root.exists()]:
            options = self.sid_options() if suite == "sid" else []
            (self.cache / suite).mkdir(exist_ok=True)
            with tempfile.TemporaryDirectory(dir=self.cache) as download:
                output("apt-get", *options, "-o", "APT::Sandbox::User=root", "-qq", "download", *missing, cwd=download)
                for package in missing:
                    output("dpkg", "-x", *Path(download).glob(f"{package.split('=')[0]}_*.deb"), f"{download}/root")
                    os.rename(f"{download}/root", roots[package])
        return list(roots.values())

    def pip(self):
        """One pip installs into all environments: giving each its own takes longer than most packages."""
        pip = self.cache / "pip/bin/pip"
        if not pip.exists():
            output(sys.executable, "-m", "venv", self.cache / "pip")
        return pip

    def sid_options(self):
        apt = self.cache / "apt"
        settings = {"State::lists": apt / "lists", "Cache": apt, "Etc::sourcelist": apt / "sources.list", "Etc::sourceparts": "/dev/null"}
        options = [f"-oDir::{name}={value}" for name, value in settings.items()]
        if not self.has_lists:
            (apt / "lists/partial").mkdir(parents=True, exist_ok=True)
            mirror = output("apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages").split()[0]
            (apt / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror} sid main\n")
            output("apt-get", *options, "-o", "APT::Sandbox::User=root", "-qq", "update")
            self.has_lists = True
        return options

    def registry(self, kind, packages):
        """One environment of PyPI, conda-forge or npm with all these packages."""
        packages = [self.wanted(package) for package in packages]
        root = self.cache / kind / "+".join(packages).replace("=", "-").replace("/", "-")
        if not (root / "complete").exists():
            if kind == "pypi":
                output(sys.executable, "-m", "venv", "--without-pip", root)
                output(self.pip(), "--python", root / "bin/python", "install", "--quiet", "--no-compile", "--disable-pip-version-check", *packages)
            elif kind == "npm":
                output("npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--prefix", root, *(package.replace("=", "@") for package in packages))
            else:
                output("micromamba", "create", "--yes", "--quiet", "--prefix", root, "--channel", "conda-forge", *packages)
            (root / "complete").touch()
        return root
