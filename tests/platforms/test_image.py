"""The Dockerfile's instructions, carried out in bare systems without a Docker engine."""

import json
import re

from tools.support import roots, trial


class Stage:
    """What a FROM begins."""

    def __init__(self, image, number):
        self.root = roots.create_bare_system(int(re.fullmatch(r"debian:(\d+)-slim", image)[1]), f"image-{number}")
        self.env, self.user, self.cwd, self.start, self.health = {}, "root", "/", [], []

    def command(self, argv):
        return self.root.command(*argv, cwd=self.cwd, env=self.env | trial.SETTINGS, user=self.user)


def build():
    """Returns the last stage. An instruction that is not imitated here fails the test."""
    stages = {}
    text = (roots.CHECKOUT / "Dockerfile").read_text().replace("\\\n", "")
    for line in (line for line in text.splitlines() if line and not line.startswith("#")):
        rest = line.partition(" ")[2]
        match line.split():
            case ["FROM", image, *name]:
                stage = stages[name[-1] if name else ""] = Stage(image, len(stages))
            case ["RUN", *_]:
                stage.root.shell(rest, stage.cwd, stage.env, stage.user)
            case ["COPY", ".", target]:
                stage.root.copy_checkout(target)
            case ["COPY", "--from=mambaorg/micromamba:2", *_]:
                stage.root.copy_micromamba()
            case ["COPY", origin, source, target]:
                (stage.root / target).parent.mkdir(exist_ok=True)
                roots.run("cp", "-aT", stages[origin.removeprefix("--from=")].root / source, stage.root / target)
            case ["ENV", *pairs]:
                stage.env |= dict(pair.replace("$PATH", roots.ENVIRONMENT["PATH"]).split("=") for pair in pairs)
            case ["USER", user]:
                stage.user = user
            case ["WORKDIR", directory]:
                stage.cwd = directory
            case ["CMD", *_]:
                stage.start = json.loads(rest)
            case ["HEALTHCHECK", *_]:
                stage.health = json.loads(rest.partition("CMD")[2])
            case words:
                assert words[0] in ("VOLUME", "EXPOSE"), line
    return stage


def test_the_image_serves_every_engine():
    image = build()
    assert (image.root / "/etc/ssl/certs/ca-certificates.crt").stat().st_size and "gcc" not in image.root.packages()
    modules = "import nodedb_node._quic, nodedb_node._verbs, obstore"
    roots.run(*image.command(["python", "-c", f"{modules}; {trial.HAS_MENDED_LMDB}"]))
    with trial.InstalledNode(image.command(["nodedb-node"]), image.env["NODEDB_NODE_DATA_DIR"]) as node:
        node.start("--bind=127.0.0.1", by=image.command(image.start))
        trial.write_with_every_engine(node)
        trial.read_with_every_engine(node)
        roots.run(*image.command(image.health))
