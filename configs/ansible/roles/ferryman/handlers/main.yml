# The role restarts no agent: the cluster does that one node at a time, without losing quorum.
- name: Advise a rolling restart
  ansible.builtin.debug:
    msg: >-
      The agent's package or configuration changed. Raise agent.restartGeneration in the desired
      state for a rolling restart.
  when: ferryman_certificate.rc | default(5) == 0
