"""Documents of other meshes and of Kubernetes, translated into configuration entries. Pure.

    compiler           `compile_entries(state, submission)`: the changes of entries that a submission causes
    dependencies       the documents that a change has to translate
    graph              which documents may meet in a translation
    mirror             the stored rows, decoded and linked, from one change to the next
    generated_entries  the entries that documents generate, and the documents of each
    state              the documents of a cluster, manual changes of entries, and submissions
    submissions        submissions as JSON
    rows               the rows in which documents are stored
    manual_changes     separates manual changes of an entry from its documents' part
    translation        `translate(documents)`: the entries that they generate, and what has no counterpart
    document           a document, its problems, and access to its fields
    names              the service that a host, a label or an account refers to
    namespaces         converts between the namespace fields of entries and the labels of a translation
    recorded_names     these names, stored with a document of Kubernetes
    stages             parse, resolve and emit; decides whether a restriction is exact, stricter or refused
    draft              the entries of a translation in progress
    definitions        definitions that documents share
    routing            routes and weights of any kind of document → service-router, service-splitter
    policies/          what restricts calls → workload-policy
    intentions         merges the intentions of documents with manual ones
    restrictions       completes both, once all documents are read
    timeouts           lifts Envoy's default timeouts where routes allow requests more time
    istio/, gateway_api/, linkerd/, smi, consul, kubernetes    the kinds of each family of documents
    compat/            the translation of security documents into intentions; frozen

`lictor config` reads them from files, `lictor kubernetes` watches them, and the servers compile them. Nothing is left
out silently: an unread field is a problem, and an unsupported condition removes what depends on it.
"""
