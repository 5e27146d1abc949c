"""The models, by their names on the command line."""

from model import Model

from .classic import Classic
from .configs import Configs
from .consumer import Consumer
from .fetch import Fetch
from .idempotence import Idempotence
from .list_offsets import ListOffsets
from .share import Share
from .streams import Streams
from .topics import Topics
from .transactions import Transactions

MODELS: dict[str, type[Model]] = {
    "transactions": Transactions,
    "idempotence": Idempotence,
    "classic": Classic,
    "consumer": Consumer,
    "share": Share,
    "streams": Streams,
    "topics": Topics,
    "configs": Configs,
    "fetch": Fetch,
    "list-offsets": ListOffsets,
}
