/** Tests how pods are named for port security, and how their dropped sources are explained. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { KubernetesApiRequest } from '../../../../../features/kubernetes/client/client.ts';
import { PodSourceMonitor } from '../../../../../features/kubernetes/node/pod-source-monitor.ts';
import { HostFacts } from '../../../../../host/facts.ts';
import { parseIp } from '../../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { parseMac } from '../../../../../lib/core/mac.ts';
import { formatProblem } from '../../../../../lib/core/problem.ts';
import { fake } from '../../../../support/context.ts';

const PORT = {
  name: 'vethwepl1',
  mac: parseMac('02:00:00:00:00:01'),
  addresses: [parseIp('10.32.0.5')],
  pod: 'uid-1',
  isClosed: false,
};
const VPN = { namespace: 'net', name: 'vpn', uid: PORT.pod };

class Rig {
  nowMs = 0;
  sources: string[] = [];
  /** The metadata of the node's pods, or null while the API server is down. */
  pods: object[] | null = [VPN];
  lists = 0;
  readonly events: { involvedObject: object; reason: string; message: string }[] = [];
  readonly facts = new HostFacts();
  readonly #monitor: PodSourceMonitor;

  constructor(needsPodNames = false) {
    const requestJson = async ({ body }: KubernetesApiRequest): Promise<unknown> => {
      if (body !== undefined) return this.events.push(body.value as Rig['events'][number]);
      this.lists += 1;
      if (this.pods === null) throw new Error('the API server is down');
      return { items: this.pods.map((metadata) => ({ metadata })) };
    };
    this.#monitor = new PodSourceMonitor({
      facts: this.facts,
      portSecurity: {
        needsPodNames,
        ports: () => [PORT],
        droppedSources: () => this.sources.map((text) => ({ port: PORT, address: parseIp(text) })),
      },
      client: { requestJson },
      nodeName: 'node-a',
      env: { clock: fake({ nowMs: () => this.nowMs }), log: silentLogger },
    });
  }

  /** Runs the checks of this many seconds, and returns the problems. */
  async run(seconds: number): Promise<string> {
    for (const endMs = this.nowMs + seconds * 1000; this.nowMs < endMs; this.nowMs += 2000)
      await this.#monitor.check();
    return this.#monitor.problems.map(formatProblem).join('\n');
  }
}

test("a dropped source is explained with the pod's name, in the status and in one event", async () => {
  const rig = new Rig();
  assert.equal(await rig.run(60), '');
  assert.equal(rig.lists, 0);
  rig.sources = ['10.8.0.2'];
  const problem = await rig.run(600);
  assert.match(
    problem,
    /pod net\/vpn are dropped.*: 10\.8\.0\.2.* net\/vpn=CIDR to WEAVE_POD_SOURCES/,
  );
  assert.deepEqual(
    rig.events.map(({ involvedObject, reason, message }) => [involvedObject, reason, message]),
    [[{ apiVersion: 'v1', kind: 'Pod', ...VPN }, 'SourceAddressDropped', problem]],
  );
  assert.equal(rig.lists, 1);
  rig.sources = ['10.32.0.5'];
  assert.match(await rig.run(2), /pod net\/vpn are dropped.*MAC address/);
  rig.sources = [];
  assert.equal(await rig.run(2), '');
});

test('without the API server, the pod is named by its address, and the lookup backs off', async () => {
  const rig = new Rig();
  rig.pods = null;
  rig.sources = ['10.8.0.2'];
  assert.match(await rig.run(600), /the pod at 10\.32\.0\.5 are dropped/);
  assert.ok(rig.lists < 20, `${rig.lists} lists`);
  rig.pods = [VPN];
  assert.match(await rig.run(62), /pod net\/vpn/);
});

test("with --pod-sources, every pod is named, and a pod's author cannot take over another's port", async () => {
  const rig = new Rig(true);
  const annotations = { 'kubernetes.io/config.mirror': PORT.pod };
  rig.pods = [VPN, { namespace: 'net', name: 'forged', uid: 'uid-2', annotations }];
  await rig.run(60);
  assert.deepEqual([...rig.facts.podNames.value], [[PORT.pod, 'net/vpn']]);
  assert.equal(rig.lists, 1);
});
