"""Prints each row of the table as JSON, or nothing before the sink has created the table."""

import json
from pathlib import Path

from pyiceberg.table import StaticTable

if versions := list(Path("warehouse/shop/orders/metadata").glob("v*.metadata.json")):
    latest = max(versions, key=lambda it: int(it.name[1:].partition(".")[0]))
    for row in StaticTable.from_metadata(str(latest)).scan().to_arrow().to_pylist():
        print(json.dumps(row, sort_keys=True))
