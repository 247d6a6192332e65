"""The error of invalid filter expressions."""


class FilterError(ValueError):
    """An invalid expression, or one that does not apply to the rows; the message says where and why."""
