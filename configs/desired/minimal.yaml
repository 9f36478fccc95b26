# The smallest desired state: only the number of nodes. Failed nodes, including the
# primary, are replaced automatically.
# The JSON equivalent is {"NumberReplicas": 3}.
NumberReplicas: 3
