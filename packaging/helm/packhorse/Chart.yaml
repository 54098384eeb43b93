apiVersion: v2
name: packhorse
description: A durable message broker for AMQP 1.0, OpenWire and STOMP
type: application
version: 0.2.1
appVersion: "0.2.1"
kubeVersion: ">=1.25.0-0"
