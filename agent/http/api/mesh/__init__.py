"""Routes of the service mesh: configuration entries, certificates, intentions and peerings."""
