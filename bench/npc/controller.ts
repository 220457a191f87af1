/** A router that enforces policies on the first of the bridges, with an API server of the tests. */
import { PolicyEndpoints } from '../../api/policies.js';
import type { NpcReport } from '../../policy/network-policy/report.js';
import { KubernetesApi } from '../../test/support/fakes/kubernetes-api.js';
import { Host } from '../../test/support/lab/host.js';
import type { PolicyBridges } from '../../test/support/policies/kernel/bridges.js';
import { waitFor } from '../../test/support/wait.js';
import { NODE } from './world.js';

const START_LIMIT_MS = 120_000;

export class RunningController {
  readonly api: KubernetesApi;
  readonly #host: Host;

  constructor(bridges: PolicyBridges) {
    this.api = KubernetesApi.start({ netns: bridges.netnsOf(0) });
    this.#host = new Host(bridges.lab, 1, bridges.netnsOf(0), ['127.0.0.1']);
    bridges.lab.onClose(() => this.api.down());
  }

  /** Starts it and waits until the kernel has what the API server holds. */
  async start(): Promise<void> {
    const env = { KUBE_API: this.api.url, HOSTNAME: NODE };
    await this.#host.startRouter({ args: ['--expect-npc', '--npc-metrics-addr', ''], env });
    await this.settle(START_LIMIT_MS);
  }

  /** Waits until nothing is in flight and nothing waits. */
  async settle(limitMs: number): Promise<void> {
    await waitFor('enforced policies', limitMs, async () => {
      const { phase, settled } = await this.report();
      return phase === 'enforcing' && settled;
    });
  }

  async report(): Promise<NpcReport> {
    return JSON.parse((await this.#host.api('GET', PolicyEndpoints.report.path)).body) as NpcReport;
  }

  residentMb(): number {
    return this.#host.residentBytes() / 1024 / 1024;
  }
}
