/** Runs the jobs of one stage at the same time, without starving their routers of CPU time. */
import { availableParallelism, cpus } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import type { TestJob } from './plan.ts';

const SAMPLE_MS = 2000;
/** A further job may start if the CPUs together were idle for this long during a sample. */
const MIN_IDLE_MS = 200;

const readIdleMs = (): number => cpus().reduce((sum, { times }) => sum + times.idle, 0);

async function hasIdleCpu(): Promise<boolean> {
  const beforeMs = readIdleMs();
  await delay(SAMPLE_MS);
  return readIdleMs() - beforeMs >= MIN_IDLE_MS;
}

/**
 * Runs two jobs with hosts per CPU. They spend half their time waiting, so for every two CPUs, one
 * job that computes fills the gaps. Each kind gets the other's places once that has run out. Large
 * jobs have stages of their own, in which one more than the number of CPUs run at a time.
 *
 * Some files with hosts keep a CPU busy. So beyond one job per CPU, a place that becomes free is
 * given to such a file only once the machine has had idle time.
 */
export async function runConcurrently(
  jobs: readonly TestJob[],
  run: (job: TestJob) => Promise<void>,
): Promise<void> {
  const queueOf = (kind: TestJob['kind']) => jobs.filter((job) => job.kind === kind);
  const [computing, hosts, large] = [queueOf('computing'), queueOf('hosts'), queueOf('large')];
  const cpuIndexes = Array.from({ length: availableParallelism() }, (_, cpu) => cpu);
  let running = 0;
  /** Free places wait in turn, so that one idle sample starts one job. */
  let turn = Promise.resolve();
  const waitForRoom = async (): Promise<void> => {
    while (hosts.length > 0 && running >= cpuIndexes.length) if (await hasIdleCpu()) return;
  };
  const work = async (...queues: TestJob[][]): Promise<void> => {
    const nextQueue = () => queues.find((queue) => queue.length > 0);
    for (let job = nextQueue()?.shift(); job !== undefined; job = nextQueue()?.shift()) {
      running += 1;
      await run(job);
      running -= 1;
      if (nextQueue() !== hosts) continue;
      turn = turn.then(waitForRoom);
      await turn;
    }
  };
  await Promise.all([
    work(large),
    ...cpuIndexes.map(() => work(hosts, computing)),
    ...cpuIndexes.map((cpu) =>
      cpu % 2 === 0 ? work(computing, hosts, large) : work(hosts, computing, large),
    ),
    work(hosts),
  ]);
  await work(queueOf('alone'));
}
