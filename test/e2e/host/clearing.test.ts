/**
 * Checks the Clearing property (support/clearing.ts) on real routers. Periodic checks join it
 * automatically. Add a cycle here for each new operation, and for each repair. Without
 * `--thorough`, only a sample of an operation's calls fails.
 */
import type { TestContext } from 'node:test';
import { FailingRouter, IDLE, type Step } from '../../support/clearing.ts';
import { e2e, PASSWORD } from '../../support/e2e.ts';
import { addressOf, CniRuntime } from '../../support/lab/cni.ts';
import type { Host } from '../../support/lab/host.ts';
import { NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { LAN, printerBehind } from '../../support/lab/printer.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { PolicyRouters } from '../../support/policies/kernel/routers.ts';
import { runOk } from '../../support/shell.ts';

const weave = (host: Host, command: string): Step => ({
  title: `weave ${command}`,
  run: () => host.weaveOk(...command.split(' ')),
});

const shell = ({ netns }: Host, script: string): Step => ({
  title: script,
  run: () => runOk(['ip', 'netns', 'exec', netns, 'sh', '-ec', script]),
});

const causingProblem = (step: Step): Step => ({ ...step, causesProblem: true });

const readReports = (host: Host): Step => ({
  title: 'reading the reports',
  async run() {
    for (const path of ['/report', '/metrics', '/readyz']) await host.api('GET', path);
  },
});

async function checkCycles(
  t: TestContext,
  router: FailingRouter,
  cycles: Readonly<Record<string, readonly Step[]>>,
): Promise<void> {
  for (const [name, steps] of Object.entries(cycles)) {
    await t.test(name, async (inner) => {
      inner.diagnostic(`${await router.checkCycle(steps)} faults`);
    });
  }
}

e2e('the problems of a host clear, whichever call has failed', [], async (lab, t) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  const secondLan = '192.168.2.0/24';
  printerBehind(lab, 'office', [host]);
  lab.ip(host.netns, ['addr add 192.168.2.1/24 dev lan']);
  lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
  host.givesGateway = true;
  const router = new FailingRouter(host, { password: PASSWORD, args: NAMED_ARGS });
  await router.start();
  const [db, web] = [lab.addNetns('db'), lab.addNetns('web')];
  for (const command of [`attach --name db ${db}`, 'allow web db:80', `route add ${LAN}`])
    await weave(host, command).run();
  const port = `$(ip -o link | sed -n 's/^[0-9]*: \\([^@]*\\)@.* link-netns ${db}.*/\\1/p')`;

  await checkCycles(t, router, {
    'periodic checks': [IDLE],
    reports: [readReports(host)],
    workloads: [weave(host, `attach --name web ${web}`), weave(host, `detach ${web}`)],
    names: [
      weave(host, `dns-add ${db} -h store.weave.local`),
      weave(host, `dns-remove ${db} -h store.weave.local`),
    ],
    rules: [
      causingProblem(weave(host, 'allow db mistyped')),
      // The target stays closed after its last rule, so the warning lasts until the next step.
      causingProblem(weave(host, 'allow --remove db mistyped')),
      weave(host, 'allow --remove nobody mistyped'),
    ],
    routes: [weave(host, `route add ${secondLan}`), weave(host, `route remove ${secondLan}`)],
    'exit node': [weave(host, 'route add default'), weave(host, 'route remove default')],
    exposure: [weave(host, 'expose'), weave(host, 'expose --closed')],
    'a port that is down': [
      causingProblem(shell(host, `ip link set ${port} down`)),
      shell(host, `ip link set ${port} up`),
    ],
    'a flushed firewall': [shell(host, 'nft flush ruleset')],
    'a deleted bridge': [shell(host, 'ip link del weave')],
  });
});

e2e('the problems of network policies clear, whichever call has failed', [], async (lab, t) => {
  const cluster = new PolicyRouters(lab, 1);
  const host = cluster.host(0);
  const router = new FailingRouter(host, {
    args: [...NAMED_ARGS, '--expect-npc'],
    env: { KUBE_API: cluster.api(0).url, HOSTNAME: host.nickname },
  });
  await router.start();
  cluster.put('pods', cluster.podObject('db', 0, ''));
  cluster.put('pods', cluster.podObject('db', 0, (await cluster.attachOnly('db', 0)).ip));
  cluster.isolate('db');
  const runtime = new CniRuntime(host);
  const pod = runtime.pod('web');
  const env = { CNI_ARGS: 'K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web;K8S_POD_UID=uid-web' };
  const addPod = async (): Promise<void> => {
    cluster.put('pods', cluster.podObject('web', 0, ''));
    const { exitCode, result } = await runtime.call('ADD', pod, {}, env);
    if (exitCode === 0 && result !== null)
      return cluster.put('pods', cluster.podObject('web', 0, addressOf(result)));
    await runtime.call('DEL', pod);
    throw new Error(`ADD: ${result?.msg}`);
  };
  const deletePod = async (): Promise<void> => {
    await runtime.ok('DEL', pod);
    cluster.remove('pods', cluster.podObject('web', 0, ''));
  };

  await checkCycles(t, router, {
    'periodic checks': [IDLE],
    pods: [
      { title: 'CNI ADD', run: addPod },
      { title: 'CNI DEL', run: deletePod },
    ],
    policies: [
      { title: 'allowing ingress', run: () => cluster.isolate('db', { ingress: [{}] }) },
      { title: 'denying ingress', run: () => cluster.isolate('db') },
    ],
    'a flushed firewall': [shell(host, 'nft flush ruleset')],
  });
});
