"""Go's behaviour where Consul's users can see it: JSON, durations, times, regular expressions and error texts."""
