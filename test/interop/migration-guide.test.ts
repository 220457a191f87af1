/**
 * Follows docs/migration.md on a host of a running Weave Net 2 network, and types a bare
 * `npm start` too early at each step. The old router runs without Docker, so `kill` and `cp` stand
 * in for `weave stop` and `docker cp`.
 *
 * @tools ethtool iptables
 */
import assert from 'node:assert/strict';
import { copyFileSync } from 'node:fs';
import { e2e, PASSWORD } from '../support/e2e.ts';
import { bootClones, findTokens, NPM_START } from '../support/lab/clones.ts';
import { REAL_ROUTER_VARIABLE } from '../support/lab/real-router.ts';
import type { WholeHost } from '../support/lab/whole-host.ts';
import { waitFor } from '../support/wait.ts';

const binary = process.env[REAL_ROUTER_VARIABLE] ?? '';
const DEADLINE_MS = 60_000;

/** Sends a request to the API that both versions serve. */
const ask = (host: WholeHost, method: string, path: string): Promise<string> =>
  host.ok(
    `${process.execPath} -e "fetch('http://127.0.0.1:6784${path}', { method: '${method}' }).then((r) => r.text()).then(console.log)"`,
  );

for (const password of [PASSWORD, '']) {
  const kind = password === '' ? 'unencrypted' : 'encrypted';
  e2e(`the guide migrates a host of an ${kind} network`, ['iptables'], async (lab, t) => {
    if (binary === '') {
      t.skip(`requires ${REAL_ROUTER_VARIABLE}, the path to the Weave Net 2 weaver binary`);
      return;
    }
    const [other, host] = await bootClones(lab, 2, '192.0.2.');
    for (const [index, machine] of [other, host].entries()) {
      copyFileSync(binary, machine.pathOf('/run/weaver2'));
      await machine.ok(`mkdir /weavedb
        WEAVE_PASSWORD=${password} /run/weaver2 --name 7a:00:00:00:00:0${index + 1} --no-dns \
          --no-fastdp --datapath= --docker-api= --db-prefix /weavedb/weave --proc-path /proc \
          --host-root / --http-addr 127.0.0.1:6784 --ipalloc-range 10.32.0.0/12 \
          ${machine === host ? '192.0.2.1' : ''} >/var/log/weave2.log 2>&1 &
        echo $! >/run/weaver2.pid`);
    }
    const isConnected = async (): Promise<boolean> =>
      new RegExp(`established +${password && 'encrypted +'}sleeve .*:02`).test(
        await ask(other, 'GET', '/status/connections'),
      );
    await waitFor('the old network', DEADLINE_MS, isConnected);
    const address = await ask(host, 'POST', '/ip/first');
    assert.match((await host.type(NPM_START)).output, /already running.*docker stop weave/);

    await host.ok(`kill $(cat /run/weaver2.pid); cp /weavedb/weavedata.db /var/lib/weave/`);
    await waitFor('the end of the old router', DEADLINE_MS, async () => !(await isConnected()));
    assert.match((await host.type(NPM_START)).output, /has the database of Weave Net 2/);

    const args = password === '' ? '--password= 192.0.2.1' : '192.0.2.1';
    const started = await host.ok(`WEAVE_PASSWORD=${password} ${NPM_START} ${args}`);
    assert.deepEqual(findTokens(started), []);
    await waitFor('the new router', DEADLINE_MS, isConnected);
    assert.equal(await ask(host, 'GET', '/ip/first'), address);
    assert.doesNotMatch(await host.ok('weave status'), /has no password/);
  });
}
