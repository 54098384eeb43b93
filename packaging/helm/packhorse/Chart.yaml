apiVersion: v2
name: packhorse
description: A durable message broker for AMQP 1.0, OpenWire and STOMP
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.25.0-0"
