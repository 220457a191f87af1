/**
 * Times what users call, on a small and on a large network, each beside a baseline. The
 * benchmarks `cni` and `take-over` examine CNI calls and an upgrade's pause in more detail.
 *
 *   npm run bench -- interfaces [--against COMMIT] [--rounds N] [--check]
 */

import { parseProgramOptions } from '../lib/core/io/developer-tools.ts';
import { DIST } from '../test/support/bundles.ts';
import { bootDockerHosts } from '../test/support/lab/compose-hosts.ts';
import { Lab } from '../test/support/lab/lab.ts';
import type { WholeHost } from '../test/support/lab/whole-host.ts';
import { buildCommit } from './against.ts';
import { describeMachine, formatMachineSummary } from './machine.ts';
import { median } from './report/statistics.ts';
import { alignColumns, formatTargets, formatValue } from './report/table.ts';
import { INTERFACE_LIMITS } from './report/targets.ts';
import { atMost, hasRegression, type PerformanceTarget } from './report/verdict.ts';

const { values: options } = parseProgramOptions({
  options: {
    against: { type: 'string' },
    rounds: { type: 'string', default: '5' },
    check: { type: 'boolean', default: false },
  },
});

const LARGE = { workloads: 200, rules: 500 };

interface Operation {
  /** A shell command, in which `$i` is different in every round. */
  readonly command: string;
  /** The name of the operation that it is compared with. */
  readonly baseline?: string;
  /** A command that prepares each round, and is not timed. */
  readonly before?: string;
  /** Whether it runs on the worker instead of the admin. */
  readonly isOnWorker?: boolean;
}

const NODE = 'node -e 0';
const CURL = 'curl to a closed port';
const DIG = 'dig -v';
const BRIDGE = "docker run, on Docker's bridge";
const REFERENCE_CNI = 'CNI ADD, reference bridge';
const START = "the router's start";
const VERSION = 'weave --version';
const JOIN = 'weave join';

const weave = (args: string, before?: string): Operation => ({
  command: `weave ${args}`,
  baseline: NODE,
  ...(before !== undefined && { before }),
});
const get = (url: string): Operation => ({ command: `curl -qsf ${url}`, baseline: CURL });

const cniAdd = (plugin: string, name: string, config: object): Operation => ({
  before: `ip netns add ${name}$i
    echo ${JSON.stringify(JSON.stringify({ cniVersion: '1.0.0', name, ...config }))} >/run/cni.json`,
  command: `CNI_COMMAND=ADD CNI_CONTAINERID=${name}$i CNI_NETNS=/run/netns/${name}$i \\
    CNI_IFNAME=eth0 CNI_PATH=/usr/lib/cni ${plugin} </run/cni.json`,
});

const OPERATIONS: Readonly<Record<string, Operation>> = {
  [NODE]: { command: `${process.execPath} -e 0` },
  [VERSION]: weave('--version'),
  'weave --help': weave('--help'),
  'weave status': weave('status'),
  'weave status connections': weave('status connections'),
  'weave ps': weave('ps'),
  'weave report': weave('report'),
  'weave doctor': weave('doctor'),
  'weave ping': weave('ping --count 1 "$(cat /run/worker)"'),
  'weave dns-lookup': weave('dns-lookup w1'),
  'weave join-token': weave('join-token'),
  'weave attach': weave('attach --name x$i x$i', 'ip netns add x$i'),
  'weave allow': weave('allow --yes w1 x$i:80'),
  'weave grant': weave('grant "$(cat /run/worker)" g$i'),
  'weave trace': weave('trace x$i w1'),
  'weave detach': weave('detach x$i'),
  [CURL]: { command: '! curl -qs 127.0.0.1:1' },
  'GET /status': get('127.0.0.1:6784/status'),
  'GET /report': get('-H accept:application/json 127.0.0.1:6784/report'),
  'GET /metrics': get('127.0.0.1:6782/metrics'),
  [DIG]: { command: DIG },
  'a DNS query': {
    command: 'nsenter --net=/run/netns/w1 dig +short @$(cat /run/dns) w1.weave.local | grep .',
    baseline: DIG,
  },
  [BRIDGE]: { command: 'docker run --rm --net plain busybox true' },
  'docker run': { command: 'docker run --rm --net mesh busybox true', baseline: BRIDGE },
  [REFERENCE_CNI]: cniAdd('/usr/lib/cni/bridge', 'reference', {
    type: 'bridge',
    ipam: { type: 'host-local', subnet: '192.168.88.0/24', dataDir: '/run/host-local' },
  }),
  'CNI ADD': {
    ...cniAdd(`${process.execPath} "$(cat /run/cni-plugin)" weave-net`, 'weave', {
      type: 'weave-net',
    }),
    baseline: REFERENCE_CNI,
  },
  [START]: {
    before: 'weave stop',
    command: 'grep -q " ready$" <(setsid weaver 2>&1 </dev/null)',
    isOnWorker: true,
  },
  'weave launch': { ...weave('launch', 'weave stop'), baseline: START, isOnWorker: true },
  'an upgrade': { command: 'weave launch --take-over', baseline: START, isOnWorker: true },
};

/** Runs an operation once, and returns its wall time and the CPU time of its processes, in ms. */
async function time(host: WholeHost, { command, before = ':' }: Operation, round: string) {
  const script = `i=${round}; TIMEFORMAT="%R %U %S"; exec 2>&1
    { ${before}; } >/run/output 2>&1 && time { ${command}; } >/run/output 2>&1 || { cat /run/output; exit 1; }`;
  const [wall, user, system] = (await host.ok(`bash -c '${script}'`)).split(' ').map(Number);
  return { wallMs: 1000 * (wall as number), cpuMs: 1000 * ((user as number) + (system as number)) };
}

/** Returns how long the worker takes to join. It first leaves the network, if it is a member. */
async function timeJoin(admin: WholeHost, worker: WholeHost): Promise<number> {
  await worker.ok('weave reset --force');
  const { token } = JSON.parse(await admin.ok('weave join-token --output=json'));
  const { wallMs } = await time(worker, { command: `echo ${token} | weave join 192.0.2.1` }, '0');
  const name = (await worker.ok("weave report -f '{{.Router.Name}}'")).trim();
  await admin.ok(`echo ${name} >/run/worker`);
  return wallMs;
}

/** The median time of each operation in milliseconds, by name. */
type Times = ReadonlyMap<string, number>;

/** Times all operations. They take turns, so that they see the same load. */
async function timeAll(admin: WholeHost, worker: WholeHost, size: string): Promise<Times> {
  const samples = new Map<string, number[]>();
  const add = (name: string, ms: number): void => {
    samples.getOrInsert(name, []).push(ms);
  };
  for (let round = 1; round <= Number(options.rounds); round++) {
    const joinMs = await timeJoin(admin, worker);
    for (const [name, operation] of Object.entries(OPERATIONS)) {
      const host = operation.isOnWorker ? worker : admin;
      const { wallMs, cpuMs } = await time(host, operation, size + round);
      add(name, wallMs);
      if (name === NODE || name === VERSION) add(cpuTimeOf(name), cpuMs);
    }
    add(JOIN, joinMs);
  }
  return new Map([...samples].map(([name, each]) => [name, median(each) as number]));
}

const cpuTimeOf = (name: string): string => `${name}, CPU time`;

async function grow(admin: WholeHost): Promise<void> {
  const request = JSON.stringify({ target: 'w@', addresses: [], options: { names: ['w@'] } });
  await admin.ok(`set -e; seq -f 'netns add w%g' 2 ${LARGE.workloads} | ip -batch -
    seq 2 ${LARGE.workloads} | xargs -P4 -I@ curl -qsf -o /dev/null --json '${request}' \\
      --unix-socket /run/weave/weave.sock localhost/attach
    for n in $(seq ${LARGE.rules}); do
      echo w$((n % ${LARGE.workloads} + 1)) w$((n % 150 + 2)):$n
    done >/run/rules
    weave allow --yes --file /run/rules`);
}

/** Returns the times on the small and on the large network. */
async function measure(dist: string): Promise<[Times, Times]> {
  using lab = new Lab();
  const { machines } = await bootDockerHosts(lab, 2);
  const [admin, worker] = machines as [WholeHost, WholeHost];
  for (const machine of machines) machine.installPrograms(dist);
  await admin.importBusyboxImages();
  await admin.ok(`set -e; weave launch; ip netns add w1; weave attach --name w1 w1
      weave expose --closed | cut -d' ' -f1 >/run/dns
      echo ${dist}/workloads/cni/plugin/weave-net.cjs >/run/cni-plugin
      docker network create plain
      docker network create -d weavemesh --ipam-driver weavemesh mesh`);
  const small = await timeAll(admin, worker, 's');
  await grow(admin);
  return [small, await timeAll(admin, worker, 'l')];
}

const BASELINES: Readonly<Record<string, string>> = {
  [cpuTimeOf(VERSION)]: cpuTimeOf(NODE),
  [JOIN]: START,
};
const baselineOf = (name: string): string => OPERATIONS[name]?.baseline ?? BASELINES[name] ?? '';

function formatResults(sizes: readonly Times[]): string {
  const rows = [...(sizes[0]?.keys() ?? [])].map((name) => {
    const baseline = baselineOf(name);
    const cells = sizes.flatMap((times) => {
      const [ms, base] = [times.get(name) as number, times.get(baseline)];
      return [formatValue(ms, 0), base === undefined ? '' : formatValue(ms / base, 1)];
    });
    return [name, ...cells, baseline];
  });
  return alignColumns([['', 'small, ms', 'ratio', 'large, ms', 'ratio', 'baseline'], ...rows]);
}

function evaluateTargets(small: Times): PerformanceTarget[] {
  const ms = (name: string): number => small.get(name) as number;
  const ratio = (name: string): number => ms(name) / ms(baselineOf(name));
  return [
    atMost("docker run / Docker's bridge", INTERFACE_LIMITS.dockerRun, ratio('docker run')),
    atMost("join - the router's start, ms", INTERFACE_LIMITS.joinMs, ms(JOIN) - ms(START)),
    atMost(
      'CPU time of --version / empty Node',
      INTERFACE_LIMITS.versionCpu,
      ratio(cpuTimeOf(VERSION)),
    ),
  ];
}

console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
console.log(`The large network has ${LARGE.workloads} workloads and ${LARGE.rules} rules.\n`);
const results = await measure(DIST);
const targets = evaluateTargets(results[0]);
console.log(`${formatResults(results)}\n\n${formatTargets(targets)}`);
const { against } = options;
if (against !== undefined)
  console.log(`\nAt ${against}:\n${formatResults(await measure(buildCommit(against)))}`);
process.exitCode = options.check && hasRegression(targets) ? 1 : 0;
