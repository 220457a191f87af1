/** Tests that the LAN routes of each workload are kept up to date, whatever happens in others. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { followWorkloadRoutes } from '../../../../../features/gateway/lan/workload-routes.ts';
import { OwnedFact } from '../../../../../lib/core/facts.ts';
import { formatCidr, parseCidr } from '../../../../../lib/core/ip.ts';
import { testContext } from '../../../../support/context.ts';
import { problemLines } from '../../../../support/problems.ts';

test("a workload whose routes fail is retried, and does not delay the others' routes", async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const clock = t.mock.method(performance, 'now', () => 0);
  const advance = async (durationMs: number): Promise<void> => {
    for (let stepMs = 0; stepMs < durationMs; stepMs += 100) {
      const nowMs = performance.now() + 100;
      clock.mock.mockImplementation(() => nowMs);
      t.mock.timers.tick(100);
      await nextTurn();
    }
  };
  const installed = new Map<string, string[]>();
  const broken = new Set(['stuck']);
  let opened = '';
  const context = testContext({
    host: {
      exposedCidrs: () => [parseCidr('10.32.0.1/12')],
      attachments: async () =>
        ['stuck', 'healthy'].map((target) => ({
          target,
          netnsPath: target,
          isUp: true,
          interfaceName: 'ethwe',
          cidrs: ['10.32.0.2/12'],
        })),
    },
    hostDeps: {
      monitor: { changeCount: () => 0 },
      netns: {
        open(path) {
          opened = path;
          return { [Symbol.dispose]: () => {} };
        },
      },
      ip: {
        routes: () => [],
        syncLanRoutes(_netns, { routes }) {
          if (broken.has(opened)) throw new Error('out of memory');
          installed.set(
            opened,
            routes.map(({ destination }) => formatCidr(destination)),
          );
          return true;
        },
      },
    },
  });
  const networks = new OwnedFact([parseCidr('192.168.0.0/24')]);
  followWorkloadRoutes(context, networks, false);
  t.after(() => context.env.scheduler.stop());
  await advance(14_000);
  assert.match(problemLines(context.env.health).join(), /in stuck: out of memory/);

  networks.value = [parseCidr('192.168.1.0/24')];
  await advance(200);
  assert.deepEqual([...installed], [['healthy', ['192.168.1.0/24']]]);

  broken.clear();
  await advance(10_200);
  assert.deepEqual(installed.get('stuck'), ['192.168.1.0/24']);
  assert.deepEqual(problemLines(context.env.health), []);
});
