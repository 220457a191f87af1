/** The kinds of problems of Docker engines and their containers. */
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const COMPOSE_ALIAS_LOST = defineFault('compose-alias-lost', {
  meaning: "A container was reconnected to its project's network without its service's name.",
  advice: "recreate it with 'docker compose up -d --no-deps --force-recreate SERVICE'",
});

export const CONTAINER_DNS_FAILED = defineFault('container-dns-failed', {
  meaning: 'The router could not set up DNS in a container, so some names do not resolve there.',
  advice: "look for the cause in the router's log, and restart the container",
});

export const DOCKER_ENGINE_UNREACHABLE = defineWarning('docker-engine-unreachable', {
  meaning: 'A Docker engine is not answering, so its containers are not tracked.',
  advice: "start Docker, for example with 'systemctl start docker'",
});

export const DOCKER_NETWORK_CONFLICT = defineFault('docker-network-conflict', {
  meaning: 'One Docker network has different subnets on two hosts, or two networks share a subnet.',
  advice:
    'recreate one of the networks, so that each name has the same subnet on all hosts, or none is set, and no two subnets overlap',
});

export const DOCKER_START_FAILED = defineWarning('docker-start-failed', {
  meaning: 'A container that was waiting for the router failed to start.',
  advice: "fix the cause, and then run 'docker start CONTAINER'",
});

export const LEGACY_ROUTER_RESTARTS = defineWarning('legacy-router-restarts', {
  meaning: 'Docker will keep restarting the Weave Net 2 router.',
  advice: 'remove its container, or turn off its restart policy',
});
