/** Finds the agent that sends a machine's probes, and says how long a probe waits. */
import type { Endpoint } from './expected-traffic.ts';
import type { Agent, Sandbox } from './sandbox.ts';

export const INTERNET_ADDRESS = '198.51.100.80';
export const PROBE_TIMEOUT_MS = 1000;
/** How long to wait for a reply that must not come, on a path that is known to be up. */
export const SILENCE_MS = 250;

export function agentOf(sandbox: Sandbox, endpoint: Endpoint): Agent {
  const { id } = endpoint;
  switch (endpoint.kind) {
    case 'host':
      return sandbox.agent(id, `on ${id}`);
    case 'namespace':
      return sandbox.agent(id, `on ${endpoint.host.id} nsenter --net=/run/netns/${id}`);
    case 'outsider':
      return sandbox.agent('outsider', 'ip netns exec outsider');
    default:
      return sandbox.agent(id, `ip netns exec ${id}`, id === 'internet' ? INTERNET_ADDRESS : '');
  }
}
