from agent.proxies.monitoring.links import UP_TO_DATE, Progress
from agent.proxies.states import STALL_TIMEOUT, Delivery


def test_a_slow_proxy_is_stalled_only_once_it_stops_answering():
    progress = Progress()
    for answers in range(10):
        assert progress.observe(UP_TO_DATE, False, answers, answers * STALL_TIMEOUT).delivery is Delivery.UNDER_WAY
    assert progress.observe(UP_TO_DATE, False, 9, 11 * STALL_TIMEOUT).delivery is Delivery.STALLED
    assert progress.observe(UP_TO_DATE, True, 9, 12 * STALL_TIMEOUT) is UP_TO_DATE
    assert progress.observe(UP_TO_DATE, False, 9, 20 * STALL_TIMEOUT).delivery is Delivery.UNDER_WAY
