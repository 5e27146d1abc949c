apiVersion: v2
name: drave
description: An event streaming broker that replaces Apache Kafka
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
