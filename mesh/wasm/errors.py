"""The error of a pull."""


class PullError(Exception):
    """A module cannot be had. Whoever names its URL may read the text, so it quotes nothing of a response."""


class Unreachable(PullError):
    """This agent gets no response from the server. Another host may."""
