"""python -m tools.docs: writes docs/metrics.md, docs/alerts.yml and docs/dashboard.json from the metric registry,
docs/commands.md from the command table, docs/configuration.md from the settings, and csrc/base/levels.h. Does I/O."""

import argparse
from pathlib import Path

from nodedb_node.cli import config
from tools.docs import alerts, commands, dashboard, levels, metrics

DOCS = Path(__file__).resolve().parents[2] / "docs"


def main() -> None:
    argparse.ArgumentParser("python -m tools.docs", description="Regenerates the pages made from code.").parse_args()
    levels.HEADER.write_text(levels.document())
    (DOCS / "metrics.md").write_text(metrics.document())
    (DOCS / "alerts.yml").write_text(alerts.document())
    (DOCS / "dashboard.json").write_text(dashboard.document())
    (DOCS / "commands.md").write_text(commands.document())
    (DOCS / "configuration.md").write_text(config.render_settings_reference())


if __name__ == "__main__":
    main()
