"""No call passes that should not, and none is cut that should stay: random changes and calls, and a model."""
