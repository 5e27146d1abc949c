apiVersion: v2
name: drave
description: An event streaming broker that speaks Kafka's protocol
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.27.0-0"
