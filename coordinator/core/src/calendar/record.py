"""Prints slots.tsv with cronsim, which follows Debian's cron: `uv run --with cronsim record.py > slots.tsv`."""

from datetime import datetime
from itertools import groupby, islice, product
from zoneinfo import ZoneInfo

from cronsim import CronSim


def record(cron: str, zone: str, start: str) -> None:
    """Prints the next six slots, in minutes after the start."""
    time = datetime.fromisoformat(start).replace(tzinfo=ZoneInfo(zone))
    # Times that clocks skip all fire at the end of the gap, which is one slot.
    slots = groupby(int(slot.timestamp() - time.timestamp()) // 60 for slot in CronSim(cron, time))
    print(cron, zone, time.isoformat(), " ".join(str(slot) for slot, _ in islice(slots, 6)), sep="\t")


for day, weekday in product(
    ["*", "*/1", "*/2", "*/45", "*/9,2", "2,*/9", "1-7", "1-31", "3/10", "L"],
    ["*", "*/2", "*/7", "1,*", "0-7", "5-7", "mon/3", "FRI#2"],
):
    record(f"0 0 {day} * {weekday}", "UTC", "2027-01-01T12:00")
for month in ["*/5", "*/18", "feb/4", "01,MAR-jun/2"]:
    record(f"0 1/12 1 {month} *", "UTC", "2027-01-01T12:00")
for minute, hour, start in product(
    ["30", "*/30", "10/25", "0-59/30", "5,*/30"],
    ["2", "*", "*/2", "2/6", "0-23", "0-23/2"],
    ["2027-03-28T01:45", "2027-10-31T01:45"],
):
    record(f"{minute} {hour} * * *", "Europe/Berlin", start)
