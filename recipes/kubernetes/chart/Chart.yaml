apiVersion: v2
name: astromesh
description: A mesh of Astromesh Maia, with service discovery, load balancing and failover for agents and models
type: application
version: 0.3.0
appVersion: 0.3.0
# Native sidecars, which run the model servers, are on by default from 1.29.
kubeVersion: ">=1.29.0-0"
keywords: [llm, agents, load-balancer, service-discovery]
