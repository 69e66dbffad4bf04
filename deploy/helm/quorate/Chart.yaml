apiVersion: v2
name: quorate
description: A leaderless, Redis-compatible cache that runs beside each pod of an application
type: application
version: 0.5.0
appVersion: 0.5.0
# For native sidecars.
kubeVersion: ">=1.29.0-0"
