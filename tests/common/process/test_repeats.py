"""A repeating event is logged once, and then summarized at growing intervals."""

from kvnode.common.process.repeats import KEYS_MAX, RepeatFilter


def test_summaries_account_for_every_occurrence() -> None:
    repeats = RepeatFilter()
    admitted = {now: repeats.admit("key", now) for now in range(2101)}
    assert {now: fields for now, fields in admitted.items() if fields is not None} == {
        0: {}, 60: {"repeats": 60}, 180: {"repeats": 120}, 420: {"repeats": 240},
        900: {"repeats": 480}, 1500: {"repeats": 600}, 2100: {"repeats": 600},
    }  # fmt: skip
    repeats.reset("key")
    assert repeats.admit("key", 2101) == {}


def test_oldest_key_is_evicted_at_the_limit() -> None:
    repeats = RepeatFilter()
    for key in range(KEYS_MAX + 1):
        repeats.admit(key, 0)
    assert (repeats.admit(KEYS_MAX, 0), repeats.admit(0, 0)) == (None, {})
