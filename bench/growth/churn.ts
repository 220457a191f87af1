/**
 * Lets workloads come and go under access rules, and checks that the routers' memory levels off.
 * Meanwhile, an idle pair with 990 rules must write nothing to disk.
 *
 *   npm run soak -- churn [--minutes 60]
 */
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import type { Host } from '../../test/support/lab/host.ts';
import { readProcessMemory } from '../measure/processor.ts';
import { median } from '../report/statistics.ts';
import { Pair, pidOf, post, readWrittenBytes } from './pair.ts';

const LIVE_WORKLOADS = 15;
const PAUSE_MS = 1000;
const SETTLE_MS = 90_000;
/** The highest acceptable ratio of the memory in the last quarter to that in the third. */
const MAX_GROWTH = 1.05;

const { values } = parseProgramOptions({ options: { minutes: { type: 'string', default: '60' } } });
const minutes = Number(values.minutes);

/** Half of the workloads are detached, and the others vanish with their namespace. */
async function churn(pair: Pair, host: Host, endMs: number): Promise<number> {
  const live: string[] = [];
  let count = 0;
  for (; performance.now() < endMs; count++) {
    const netns = pair.addNetns();
    const role = ['web', 'db', 'other'][count % 3] as string;
    await pair.attach(host, netns, [`${host.nickname}-${count}`, `${role}-${host.nickname}`]);
    if (live.push(netns) > LIVE_WORKLOADS) {
      const target = live.shift() as string;
      if (count % 2 === 0) await post(host, '/detach', { target, addresses: [] });
      pair.lab.removeNetns(target);
    }
    await delay(PAUSE_MS);
  }
  return count;
}

async function sampleMemory(hosts: readonly Host[]): Promise<number[][]> {
  const samples = hosts.map((): number[] => []);
  for (let minute = 1; minute <= minutes; minute++) {
    await delay(60_000);
    const now = hosts.map((host) => readProcessMemory(pidOf(host)).privateMb);
    for (const [at, mb] of now.entries()) samples[at]?.push(mb);
    console.log(`minute ${minute}: ${now.map((mb) => mb.toFixed(0)).join(' and ')} MB private`);
  }
  return samples;
}

const failures = await Pair.use((idle) =>
  Pair.use(async (busy) => {
    await idle.addRuleNames().then(() => idle.setRules(990));
    const hosts = [busy.admin, busy.worker];
    await busy.admin.weaveOk('grant', busy.worker.nickname, 'web-*', 'db-*');
    for (const [from, to] of [hosts, hosts.toReversed()] as [Host, Host][]) {
      const rule = [`web-${from.nickname}.weave.local`, `db-${to.nickname}.weave.local:5432`];
      await busy.admin.weaveOk('allow', '--yes', ...rule);
    }
    await delay(SETTLE_MS);
    const readIdleBytes = () => readWrittenBytes(idle.admin) + readWrittenBytes(idle.worker);
    const [before, endMs] = [readIdleBytes(), performance.now() + minutes * 60_000];
    const [samples, ...counts] = await Promise.all([
      sampleMemory(hosts),
      ...hosts.map((host) => churn(busy, host, endMs)),
    ]);
    const quarter = (all: number[], at: number): number =>
      median(all.slice((at * minutes) / 4, ((at + 1) * minutes) / 4)) as number;
    const growth = Math.max(...samples.map((all) => quarter(all, 3) / quarter(all, 2)));
    const written = readIdleBytes() - before;
    console.log(
      `${counts.join(' and ')} workloads; growth in the last quarter ${growth.toFixed(3)}`,
    );
    console.log(`the idle routers wrote ${written} bytes`);
    return Number(growth > MAX_GROWTH) + Number(written > 0);
  }),
);
process.exitCode = failures === 0 ? 0 : 1;
