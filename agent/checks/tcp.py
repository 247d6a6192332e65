"""TCP checks: pass if a connection opens; with `tcp_use_tls`, the TLS handshake must succeed, too."""

import asyncio

from agent.checks.dial import DialError, dial
from agent.checks.probe import ProbeContext, Result, probe_timeout
from model.go.errors import split_address
from model.kinds import CRITICAL, PASSING
from model.structs.catalog import CheckType


async def probe_tcp(check: CheckType, tools: ProbeContext) -> Result:
    """Run a TCP check once."""
    tls = None
    try:
        if check.tcp_use_tls:
            tls = await tools.compose_tls(check, split_address(check.tcp)[0])
        async with asyncio.timeout(probe_timeout(check)):
            connection = await dial(check.tcp, tls)
    except TimeoutError:
        return CRITICAL, f"dial tcp {check.tcp}: i/o timeout"
    except DialError as error:
        return CRITICAL, f"tls handshake {check.tcp}: {error}" if error.tls else str(error)
    except (OSError, ValueError) as error:
        return CRITICAL, f"dial tcp: {error}"
    connection.close()  # Servers log an error if TLS ends without its closing message.
    protocol = "TCP+TLS" if check.tcp_use_tls else "TCP"
    return PASSING, f"{protocol} connect {check.tcp}: Success"
