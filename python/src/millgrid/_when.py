"""Points in time, as `--at` takes them."""

from __future__ import annotations

import datetime
import re

from google.protobuf.timestamp_pb2 import Timestamp

from ._errors import InvalidArgument
from ._grammar import duration, refuse

#: A datetime (local if it has no time zone), a delay from now, or a string as `--at` takes it.
When = str | datetime.datetime | datetime.timedelta

_HINT = "write e.g. `2027-01-04T06:00Z`, `06:00` or `+2h`, or pass a datetime or a timedelta"


def timestamp(field: str, value: When) -> Timestamp:
    """Converts a point in time for the API.

    Raises:
        InvalidArgument: The value is not a point in time.
    """
    stamp = Timestamp()
    try:
        stamp.FromDatetime(_resolve(field, value).astimezone(datetime.timezone.utc))
    except InvalidArgument:
        raise
    except (ValueError, OverflowError, KeyError, OSError):
        raise refuse(field, f"{value!r} is not a point in time", _HINT) from None
    return stamp


def _resolve(field: str, value: When) -> datetime.datetime:
    if isinstance(value, datetime.datetime):
        return value
    if isinstance(value, datetime.timedelta):
        return datetime.datetime.now(datetime.timezone.utc) + value
    if not isinstance(value, str):
        raise ValueError(value)
    if value == "now" or value.startswith("+"):
        return _resolve(field, datetime.timedelta() if value == "now" else duration(field, value[1:]).ToTimedelta())
    if re.fullmatch(r"\d\d:\d\d(:\d\d)?", value):
        now = datetime.datetime.now()
        today = datetime.datetime.combine(now.date(), datetime.time.fromisoformat(value))
        return today if today >= now else today + datetime.timedelta(days=1)
    text, bracket, zone = value.removesuffix("]").partition("[")
    # Python 3.10 doesn't accept `Z`.
    found = datetime.datetime.fromisoformat(re.sub("[Zz]$", "+00:00", text))
    if bracket and found.tzinfo is None:
        from zoneinfo import ZoneInfo

        return found.replace(tzinfo=ZoneInfo(zone))
    return found
