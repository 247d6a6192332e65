"""Documents of other meshes and of Kubernetes, translated into configuration entries. Pure.

    compiler           `compile_entries(state, submission)`: the changes of entries that a submission causes
    generated_entries  the entries that documents generate, and the documents of each
    state              the documents of a cluster, manual changes of entries, and submissions
    submissions        submissions as JSON, and the rows in which documents are stored
    manual_changes     separates manual changes of an entry from its documents' part
    translation        `translate(documents)`: the entries that they generate, and what has no counterpart
    document           a document, its problems, and access to its fields
    names              the service that a host, a label or an account refers to
    namespaces         converts between the namespace fields of entries and the labels of a translation
    recorded_names     these names, stored with a document of Kubernetes
    draft              the entries of a translation in progress
    definitions        definitions that gateway documents share
    routing            routes and weights of any kind of document → service-router, service-splitter
    access             access rules of any kind of document → service-intentions
    enforcement        composes intentions and TLS modes from the rules of all documents
    timeouts           lifts Envoy's default timeouts where routes allow requests more time
    istio/, gateway_api/, smi, consul, kubernetes    the kinds of each family of documents

`lictor config` reads them from files, `lictor kubernetes` watches them, and the servers compile them. Nothing is left
out silently: an unread field is a problem, and an unsupported condition removes what depends on it.
"""
