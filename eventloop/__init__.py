"""The event loop's time and what runs on it: no request may block it, and no failure is silent.

    offload    answers a question about the state on the loop, or in a child process when it is long (`model.budget`)
    child      the forked process that answers a long one
    fairness   lets short work that is due at the same moment take turns
    retries    lets calls that wait for the same thing try less often, the more they are
    task_group thousands of tasks that begin and end together
    watchdog   reports code that blocks the loop
    memory     garbage collection, and the release of large lists
    open_files raises the limit on file descriptors, and refuses clients before the agent runs out of them
    threads    threads for calls that may block for long, and which nothing else waits for
    resolver   looks up host names, each independently of the others
    programs   runs script checks, watch handlers and remote commands
    early_signals holds signals until the loop handles them
    supervisor restarts background work after a failure
    tasks      background tasks whose failures are always logged

Any package may use it; it knows nothing of lictor but its metrics. The reasons: docs/decisions/event-loop.md.
"""
