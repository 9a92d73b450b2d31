apiVersion: v2
name: holdfast
description: A clustered MQTT broker that does not lose or duplicate messages when a node fails
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.25.0-0"
keywords: [mqtt, broker, raft]
annotations:
  artifacthub.io/license: Apache-2.0
