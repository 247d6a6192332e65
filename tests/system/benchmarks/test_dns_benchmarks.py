"""The DNS benchmark measures a server and a client that really respond."""

from benchmarks.dns import ROWS, table


async def test_every_row_is_measured_on_a_server_and_on_a_client() -> None:
    figures = await table(1, 400)  # Fewer would use too little CPU time for the kernel to report.
    assert len({figure.name for figure in figures}) == 2 * len(ROWS)
    assert all(figure.other is not None for figure in figures)
    assert sum(figure.value for figure in figures) > 0
