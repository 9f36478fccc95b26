#!/bin/sh
# Mounted as /usr/sbin/policy-rc.d in ferryman-install@.service only. It forbids package scripts to
# start, restart or stop services.
exit 101
