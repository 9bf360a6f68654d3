"""A daily job that takes effect once a day, even if it starts twice, on two machines, or a week late.

In the crontab of any number of machines:   5 0 * * *  python cron_job.py
"""

import functools
import os
from datetime import date, datetime, timedelta, timezone

import aft

STORE = os.environ.get("STORE_URL", "shop-data")
LAST_DAY = "rent/last-day"


def charge_next_day(today: date, txn: aft.Transaction) -> date | None:
    """Charges the first day that is due. The mark of progress commits together with the work."""
    last = txn.get(LAST_DAY)
    day = date.fromisoformat(last.decode()) + timedelta(days=1) if last else today
    if day > today:
        return None
    txn.put("rent/due", b"%d" % (int(txn.get("rent/due") or b"0") + 10))
    txn.put(LAST_DAY, day.isoformat().encode())
    return day


def catch_up(client: aft.Client, today: date) -> list[date]:
    """Returns the days that this run has charged. Two runs at once share the days."""
    days = []
    while day := client.run(functools.partial(charge_next_day, today)).value:
        days.append(day)
    return days


if __name__ == "__main__":
    print("days charged:", len(catch_up(aft.start(STORE), datetime.now(timezone.utc).date())))
