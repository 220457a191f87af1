/**
 * Times what users call, on a small and on a large network, each beside a baseline. CNI calls and
 * upgrades have their own benchmarks, `cni` and `take-over`.
 *
 *   npm run bench -- interfaces [--against COMMIT]
 */
import { parseProgramOptions } from '../lib/core/io/developer-tools.js';
import { bootDockerHosts } from '../test/support/lab/compose-hosts.js';
import { Lab } from '../test/support/lab/lab.js';
import type { WholeHost } from '../test/support/lab/whole-host.js';
import { buildCommit } from './against.js';
import { describeMachine, formatMachineSummary } from './machine.js';
import { median } from './report/statistics.js';
import { alignColumns, formatValue } from './report/table.js';

const ROUNDS = 5;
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
const LAUNCH = 'weave launch';

const weave = (args: string, before?: string): Operation => ({
  command: `weave ${args}`,
  baseline: NODE,
  ...(before !== undefined && { before }),
});
const get = (url: string): Operation => ({ command: `curl -qsf ${url}`, baseline: CURL });

const OPERATIONS: Readonly<Record<string, Operation>> = {
  [NODE]: { command: `${process.execPath} -e 0` },
  'weave --version': weave('--version'),
  'weave --help': weave('--help'),
  'weave status': weave('status'),
  'weave status connections': weave('status connections'),
  'weave ps': weave('ps'),
  'weave report': weave('report'),
  'weave doctor': weave('doctor'),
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
  [LAUNCH]: { ...weave('launch', 'weave stop'), isOnWorker: true },
};

/** Runs an operation once, and returns its wall time and the CPU time of its processes, in ms. */
async function time(host: WholeHost, { command, before = ':' }: Operation, round: string) {
  const script = `i=${round}; TIMEFORMAT="%R %U %S"; exec 2>&1
    { ${before}; } >/run/output 2>&1 && time { ${command}; } >/run/output 2>&1 || { cat /run/output; exit 1; }`;
  const [wall, user, system] = (await host.ok(`bash -c '${script}'`)).split(' ').map(Number);
  return { wallMs: 1000 * (wall as number), cpuMs: 1000 * ((user as number) + (system as number)) };
}

/** Returns each operation's median time. The operations take turns, so they see the same load. */
async function timeAll(admin: WholeHost, worker: WholeHost, size: string) {
  const samples = new Map<string, number[]>();
  const add = (name: string, ms: number): void => {
    samples.set(name, [...(samples.get(name) ?? []), ms]);
  };
  for (let round = 1; round <= ROUNDS; round++) {
    for (const [name, operation] of Object.entries(OPERATIONS)) {
      const { wallMs, cpuMs } = await time(
        operation.isOnWorker ? worker : admin,
        operation,
        size + round,
      );
      add(name, wallMs);
      if (name === NODE || name === 'weave --version') add(`${name}, CPU time`, cpuMs);
    }
  }
  return samples;
}

/** Returns how long a new host takes to join. A host can do that only once. */
async function timeJoin(admin: WholeHost, worker: WholeHost): Promise<number> {
  const name = (await worker.ok('hostname')).trim();
  const { token } = JSON.parse(await admin.ok('weave join-token --output=json'));
  await admin.ok(`echo ${name} >/run/worker`);
  return (await time(worker, { command: `echo ${token} | weave join 192.0.2.1` }, '0')).wallMs;
}

async function grow(admin: WholeHost): Promise<void> {
  await admin.ok(`seq 2 ${LARGE.workloads} |
    xargs -P2 -I@ sh -c 'ip netns add w@ && weave attach --name w@ w@'
    for n in $(seq ${LARGE.rules}); do
      echo w$((n % ${LARGE.workloads} + 1)) w$((n % 150 + 2)):$n
    done >/run/rules
    weave allow --yes --file /run/rules`);
}

/** Returns the median times on the small and on the large network. */
async function measure(dist?: string): Promise<Map<string, number>[]> {
  const lab = new Lab();
  try {
    const { machines } = await bootDockerHosts(lab, 3);
    const [admin, ...workers] = machines as [WholeHost, WholeHost, WholeHost];
    for (const machine of machines) machine.installPrograms(dist);
    await admin.importBusyboxImages();
    await admin.ok(`set -e; weave launch; ip netns add w1; weave attach --name w1 w1
      weave expose --closed | cut -d' ' -f1 >/run/dns
      docker network create plain
      docker network create -d weavemesh --ipam-driver weavemesh mesh`);
    const results: Map<string, number>[] = [];
    for (const [index, worker] of workers.entries()) {
      if (index > 0) await grow(admin);
      const joinMs = await timeJoin(admin, worker);
      const samples = await timeAll(admin, worker, `n${index}`);
      samples.set('weave join', [joinMs]);
      results.push(new Map([...samples].map(([name, each]) => [name, median(each) as number])));
    }
    return results;
  } finally {
    lab.close();
  }
}

const BASELINES: Readonly<Record<string, string>> = {
  'weave --version, CPU time': `${NODE}, CPU time`,
  'weave join': LAUNCH,
};

function formatResults(sizes: readonly Map<string, number>[]): string {
  const rows = [...(sizes[0]?.keys() ?? [])].map((name) => {
    const baseline = OPERATIONS[name]?.baseline ?? BASELINES[name] ?? '';
    const cells = sizes.flatMap((times) => {
      const [ms, base] = [times.get(name) as number, times.get(baseline)];
      return [formatValue(ms, 0), base === undefined ? '' : formatValue(ms / base, 1)];
    });
    return [name, ...cells, baseline];
  });
  return alignColumns([['', 'small, ms', 'ratio', 'large, ms', 'ratio', 'baseline'], ...rows]);
}

const { against } = parseProgramOptions({ options: { against: { type: 'string' } } }).values;
console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
console.log(`The large network has ${LARGE.workloads} workloads and ${LARGE.rules} rules.\n`);
console.log(formatResults(await measure()));
if (against !== undefined)
  console.log(`\nAt ${against}:\n${formatResults(await measure(buildCommit(against)))}`);
