/** An admin and a worker with real routers, and the means to measure what they spend. */
import { mkdirSync, mkdtempDisposableSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type { Host } from '../../test/support/lab/host.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { demoteOtherAdmins, startNamed } from '../../test/support/lab/named-hosts.ts';
import { switchedHosts } from '../../test/support/lab/topologies.ts';
import { measureCpuPercent } from '../measure/processor.ts';

/** Work that a change leaves behind, such as saving a file, has ended after this time. */
const AFTERMATH_MS = 1500;
const CLOCK_TICK_MS = 10;
const RULE_WORKLOADS = 20;
const RULE_NAMES = 1000;

export class Pair {
  readonly lab = new Lab();
  readonly admin: Host;
  readonly worker: Host;
  #namespaces = 0;

  private constructor() {
    this.lab.hasDns = true;
    [this.admin, this.worker] = switchedHosts(this.lab, 2).hosts as [Host, Host];
  }

  /** Runs `work` with a new pair, and removes the pair afterwards. */
  static async use<T>(work: (pair: Pair) => Promise<T>): Promise<T> {
    using stack = new DisposableStack();
    const root = stack.use(mkdtempDisposableSync('/dev/shm/weave-growth-')).path;
    const pair = new Pair();
    stack.use(pair.lab);
    // The routers may not write to this machine's /etc.
    mkdirSync(join(root, 'etc'));
    const args = ['--ipalloc-range=10.32.0.0/12', '--no-expose=false', `--host-root=${root}`];
    await startNamed([pair.admin, pair.worker], {
      args,
      password: 'a passphrase for the growth benchmark',
    });
    await demoteOtherAdmins(pair.admin, [pair.worker]);
    return await work(pair);
  }

  addNetns(): string {
    return this.lab.addNetns(`w${this.#namespaces++}`);
  }

  async attach(host: Host, target: string, names: string[], addresses: string[] = []) {
    await post(host, '/attach', { target, addresses, options: { gateway: true, names } });
  }

  /** Gives the admin a thousand names for `setRules`. */
  async addRuleNames(): Promise<void> {
    const perWorkload = RULE_NAMES / RULE_WORKLOADS;
    for (let first = 0; first < RULE_NAMES; first += perWorkload) {
      const names = Array.from({ length: perWorkload }, (_, at) => `n${first + at}`);
      await this.attach(this.admin, this.addNetns(), names);
    }
  }

  /** Sets rules that each have their own source and target on the admin. */
  async setRules(count: number): Promise<void> {
    const lines = Array.from({ length: count }, (_, at) => `n${at + 1} n${at}:80\n`);
    await post(this.admin, '/rules/file', { text: lines.join(''), mode: 'apply' });
  }
}

export async function post(host: Host, path: string, body: object): Promise<void> {
  const headers = { 'Content-Type': 'application/json' };
  const reply = await host.api('POST', path, JSON.stringify(body), headers);
  if (reply.status !== 200) throw new Error(`POST ${path}: ${reply.status} ${reply.body}`);
}

export const pidOf = (host: Host): number => host.router?.pid as number;

/** Returns the CPU time in ms that a router and its `nft` processes spend on `work`. */
export async function measureCpuMs(host: Host, work: () => Promise<unknown>): Promise<number> {
  const readChildrenMs = (): number => {
    const stat = readFileSync(`/proc/${pidOf(host)}/stat`, 'utf8');
    // cutime and cstime are fields 16 and 17 in proc(5).
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    return (Number(fields[13]) + Number(fields[14])) * CLOCK_TICK_MS;
  };
  const [childrenMs, startedMs] = [readChildrenMs(), performance.now()];
  const percent = await measureCpuPercent([pidOf(host)], async () => {
    await work();
    await delay(AFTERMATH_MS);
  });
  return ((percent ?? 0) / 100) * (performance.now() - startedMs) + readChildrenMs() - childrenMs;
}

/** Returns the bytes that a router has sent to the disk so far, including its log. */
export const readWrittenBytes = (host: Host): number =>
  Number(/^write_bytes: (\d+)/m.exec(readFileSync(`/proc/${pidOf(host)}/io`, 'utf8'))?.[1]);

export async function measureMs(work: () => Promise<unknown>): Promise<number> {
  const startedMs = performance.now();
  await work();
  return performance.now() - startedMs;
}
