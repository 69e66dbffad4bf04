"""Passes the figures of a benchmark to `report.py`, which names a file in this variable."""

import json
import os
from pathlib import Path
from typing import Any

VARIABLE = "BENCHMARK_RESULTS"
Result = dict[str, Any]


def record(**figures: object) -> None:
    if path := os.environ.get(VARIABLE):
        with open(path, "a", encoding="utf-8") as file:
            print(json.dumps(figures), file=file)


def read(path: Path) -> list[Result]:
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]
