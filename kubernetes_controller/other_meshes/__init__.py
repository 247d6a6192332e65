"""Taking the place of Istio or Linkerd (`-replace`).

switches     their labels and annotations that ask for a proxy
annotations  their settings of a proxy, as lictor's annotations
takeover     whose proxy a Pod gets, and why
coverage     policies whose Pods have no proxy
defaults     the entry with their defaults
"""
