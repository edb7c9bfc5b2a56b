apiVersion: v2
name: millgrid
description: A Millgrid grid with three coordinators, and pools of worker pods that follow the queue
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0"
