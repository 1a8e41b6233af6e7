apiVersion: v2
name: quorate
description: A replicated key-value store with per-request consistency
version: 0.11.0
appVersion: 0.11.0
kubeVersion: '>=1.30.0-0'
