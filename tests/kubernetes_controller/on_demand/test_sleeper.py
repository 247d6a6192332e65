"""The states of a Deployment on demand."""

import pytest

from kubernetes_controller.on_demand.sleeper import DeploymentFacts, Sleeper, SleepState

RUNNING = DeploymentFacts(3, 3, 3, quiet=(0, 400))
STOPPED = DeploymentFacts(0, 0, 0, recorded=3)


def settle(sleeper, facts, now):
    for _ in SleepState:
        size = sleeper.advance(facts, 300, 60, now)
    return sleeper.state, size


def draining():
    sleeper = Sleeper(False, 0)
    assert settle(sleeper, RUNNING, 410) == (SleepState.DRAINING, 3)
    return sleeper


@pytest.mark.parametrize("change", [{"quiet": (101, 400)}, {"ready": 2}, {"pods": 4}, {"may_sleep": False}])
def test_only_a_steady_and_idle_deployment_falls_asleep(change):
    assert settle(Sleeper(False, 0), RUNNING._replace(**change), 9999) == (SleepState.AWAKE, 3)


def test_pods_get_calls_until_the_stand_ins_are_registered():
    sleeper = Sleeper(False, 0)
    assert settle(sleeper, RUNNING._replace(is_registered=False), 410) == (SleepState.IDLE, 3)
    assert not sleeper.is_withdrawn


def test_it_stops_only_when_the_statistics_cover_the_time_after_the_withdrawal():
    sleeper = draining()
    assert settle(sleeper, RUNNING._replace(quiet=(0, 420)), 9999) == (SleepState.DRAINING, 3)
    assert settle(sleeper, RUNNING._replace(quiet=(0, 430)), 9999) == (SleepState.STOPPING, 0)
    assert settle(sleeper, RUNNING._replace(recorded=3), 10_010) == (SleepState.STARTING, 3)  # It could not be scaled.


@pytest.mark.parametrize("change", [{"quiet": (410, 500)}, {"is_called": True}, {"replicas": 3, "pods": 4}])
def test_a_call_or_a_rollout_cancels_the_sleep(change):
    assert settle(draining(), RUNNING._replace(quiet=(0, 500))._replace(**change), 500) == (SleepState.STARTING, 3)


def test_a_call_waits_until_the_old_pods_are_being_deleted():
    sleeper, called = Sleeper(True, 0), STOPPED._replace(is_called=True)
    assert settle(sleeper, called._replace(pods=1, ready=1), 1) == (SleepState.ASLEEP, 0)
    assert settle(sleeper, called, 2) == (SleepState.STARTING, 3)


def test_a_failed_start_refuses_calls_until_a_pod_is_ready():
    sleeper, starting = Sleeper(True, 0), DeploymentFacts(3, 3, 0, recorded=3)
    assert settle(sleeper, starting, 0) == (SleepState.STARTING, 3)
    assert settle(sleeper, starting, 60) == (SleepState.FAILED, 3) and sleeper.refuses_calls(60)
    assert settle(sleeper, starting._replace(ready=1), 70) == (SleepState.STARTING, 3)
    assert settle(sleeper, starting._replace(ready=1), 72) == (SleepState.AWAKE, 3)
    assert not sleeper.refuses_calls(80) and sleeper.refuses_calls(200)


def test_a_deployment_that_its_owner_has_turned_off_stays_off():
    assert settle(draining(), DeploymentFacts(0, 0, 0, is_called=True), 500) == (SleepState.AWAKE, 0)
