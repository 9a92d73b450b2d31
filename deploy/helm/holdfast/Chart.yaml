apiVersion: v2
name: holdfast
description: A clustered MQTT broker whose persistent sessions survive the failure of a node
type: application
# Raise this with every change of the chart, including one of appVersion.
version: 0.5.0
appVersion: "0.4.0"
kubeVersion: ">=1.25.0-0"
keywords: [mqtt, broker, raft]
annotations:
  artifacthub.io/license: Apache-2.0
