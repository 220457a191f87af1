/** Replays IPAM API requests recorded from Weave Net 2 against a real allocator. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Allocator } from '../../../../ipam/allocator.ts';
import { IpamClient } from '../../../../ipam/io/ipam-client.ts';
import { IpamRunner } from '../../../../ipam/io/ipam-runner.ts';
import { readClocks } from '../../../../ipam/io/stall-detection.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { RequestError } from '../../../../lib/core/errors.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { fromNumericIpv4Cidr, parseIpv4Cidr } from '../../../../lib/core/numeric-ipv4.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import { ApiRejectionCounters } from '../../../../router/http/rejection-counters.ts';
import {
  createApiHandler,
  selectRoutesForListener,
} from '../../../../router/http/request-handler.ts';
import { FakeRouter } from '../../../support/fakes/router.ts';
import { inject } from '../../../support/inject.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Call {
  readonly method: string;
  readonly path: string;
  readonly status: number;
  readonly body: string;
}

/** Starts an allocator that has no peers, like the router in the recording. */
function startSinglePeer(): { runner: IpamRunner; client: IpamClient } {
  const self = { name: parsePeerName('82:00:00:00:00:01'), nickname: 'host1' };
  const range = parseIpv4Cidr('10.32.0.0/12');
  const allocator = new Allocator(
    {
      localPeer: self.name,
      nickname: self.nickname,
      uid: 1n,
      universe: range,
      defaultSubnet: range,
      reclaimAfterMs: null,
      init: { mode: 'consensus', peers: null },
    },
    {
      random: systemRandom,
      mesh: {
        peers: () => [self],
        uidOf: () => 1n,
        isReachable: (peer) => peer === self.name,
        targetCount: () => 0,
        isCloned: () => false,
        isAbsenceExpected: () => false,
        admitsLegacyPeers: () => true,
      },
    },
  );
  const store = { load: () => null, save: async () => {}, setAside: () => {} };
  const runner = new IpamRunner({
    allocator,
    store,
    clock: systemClock,
    log: silentLogger,
    readClocks,
  });
  runner.start(null, [], {
    unicast: () => false,
    broadcast: () => {},
    sendToRandomNeighbours: () => {},
  });
  return { runner, client: new IpamClient({ allocator, runner, clock: systemClock }) };
}

test('IPAM API responses match those recorded from Weave Net 2', async (t) => {
  const control = new FakeRouter();
  const { runner, client } = startSinglePeer();
  t.after(() => runner.stop());
  const expectRunning = async (ident: string): Promise<void> => {
    throw new RequestError('ipam-cancelled', `${ident} is not running`);
  };
  const defaultSubnet = fromNumericIpv4Cidr(parseIpv4Cidr('10.32.0.0/12'));
  const ipam = { defaultSubnet, keepsSources: false, client, expectRunning };
  const routes = selectRoutesForListener('control', Object.assign(control, { ipam }).routes());
  const app = createApiHandler(
    routes,
    {},
    { counters: new ApiRejectionCounters(), log: silentLogger },
  );
  const { calls } = loadVectors<{ calls: Call[] }>('http-api-calls.json');
  const ipamCalls = calls.filter(({ path }) => /^\/(ip|ipinfo|ring|peer)(\/|$)/.test(path));
  assert.ok(ipamCalls.length >= 29);
  for (const { method, path, status, body } of ipamCalls) {
    // The recording has only the second of two identical DELETE requests, so send the first one
    // here.
    if (method === 'DELETE' && /not found for|no addresses for/.test(body)) {
      assert.equal((await inject(app, { method, url: path })).status, 204, path);
    }
    const answer = await inject(app, { method, url: path });
    assert.deepEqual([answer.status, answer.body], [status, body], `${method} ${path}`);
  }
});
