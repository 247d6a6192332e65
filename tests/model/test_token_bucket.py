"""Token buckets."""

from model.token_bucket import TokenBucket


def test_a_burst_is_followed_by_the_rate() -> None:
    bucket = TokenBucket(2.0, 3, 100.0)
    assert [bucket.try_acquire(100.0) for _ in range(4)] == [True, True, True, False]
    assert not bucket.try_acquire(100.4)
    assert bucket.try_acquire(100.6)
    assert not bucket.try_acquire(100.6)
    assert [bucket.try_acquire(1000.0) for _ in range(4)] == [True, True, True, False]


def test_waiting_reserves_future_tokens() -> None:
    bucket = TokenBucket(0.5, 2, 0.0)
    assert [bucket.reserve(0.0) for _ in range(4)] == [0.0, 0.0, 2.0, 4.0]
    assert bucket.reserve(10.0) == 0.0


def test_a_clock_that_goes_back_adds_no_tokens() -> None:
    bucket = TokenBucket(1.0, 1, 10.0)
    assert bucket.try_acquire(10.0)
    assert not bucket.try_acquire(5.0)
