"""Prints each row of the table as JSON, or nothing before the sink has created the table."""

import json
from pathlib import Path

from pyiceberg.table import StaticTable

TABLE = Path("warehouse/shop/orders")

if (TABLE / "metadata/version-hint.text").exists():
    for row in StaticTable.from_metadata(str(TABLE)).scan().to_arrow().to_pylist():
        print(json.dumps(row, sort_keys=True))
