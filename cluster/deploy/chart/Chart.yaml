apiVersion: v2
name: quorate
description: A replicated key-value store with per-request consistency
version: 0.12.0
appVersion: 0.12.0
kubeVersion: '>=1.30.0-0'
