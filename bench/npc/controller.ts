/**
 * Runs a router with its network policy controller on the first host of a `PolicyBridges` test
 * network. The controller talks to a fake Kubernetes API server.
 */

import type { NetworkPolicyReport } from '../../features/kubernetes/network-policy/status-report.ts';
import { PolicyEndpoints } from '../../lib/api/network-policy-endpoints.ts';
import { KubernetesApi } from '../../test/support/fakes/kubernetes-api.ts';
import { Host } from '../../test/support/lab/host.ts';
import type { PolicyBridges } from '../../test/support/policies/kernel/bridges.ts';
import { waitFor } from '../../test/support/wait.ts';
import { BENCH_NODE_NAME } from './world.ts';

const START_LIMIT_MS = 120_000;

export class PolicyControllerHarness {
  readonly api: KubernetesApi;
  readonly #host: Host;

  constructor(bridges: PolicyBridges) {
    this.api = KubernetesApi.start({ netns: bridges.netnsOf(0) });
    this.#host = new Host(bridges.lab, 1, bridges.netnsOf(0), ['127.0.0.1']);
    bridges.lab.onClose(() => this.api.down());
  }

  /** Starts the router and waits until it enforces all policies in the API server. */
  async start(): Promise<void> {
    const env = { KUBE_API: this.api.url, HOSTNAME: BENCH_NODE_NAME };
    await this.#host.startRouter({ args: ['--expect-npc', '--npc-metrics-addr', ''], env });
    await this.settle(START_LIMIT_MS);
  }

  /** Waits until the controller has no pending or in-progress updates. */
  async settle(limitMs: number): Promise<void> {
    await waitFor('confirmation that network policies are enforced', limitMs, async () => {
      const { phase, settled } = await this.report();
      return phase === 'enforcing' && settled;
    });
  }

  async report(): Promise<NetworkPolicyReport> {
    return JSON.parse(
      (await this.#host.api('GET', PolicyEndpoints.report.path)).body,
    ) as NetworkPolicyReport;
  }

  residentMb(): number {
    return this.#host.residentBytes() / 1024 / 1024;
  }
}
