"""The benchmark of DNS measures what it says: a server and a client that answer."""

from benchmarks.dns import ROWS, table


async def test_every_row_is_measured_on_a_server_and_on_a_client() -> None:
    figures = await table(1, 400)  # Fewer take less time than the kernel's accounts of it show.
    assert len({figure.name for figure in figures}) == 2 * len(ROWS)
    assert all(figure.value >= 0 and figure.other is not None for figure in figures)
    assert sum(figure.value for figure in figures) > 0
