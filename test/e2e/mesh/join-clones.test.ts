/**
 * Tests how the clone of a worker's disk becomes a member of its own.
 *
 *   [h1] ── switch ── [h2]
 *             |
 *           [h3]
 */
import assert from 'node:assert/strict';
import { cpSync, existsSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';
import {
  DEADLINE_MS,
  foundNetwork,
  hostKeyOf,
  isAdmin,
  issueToken,
  joinWith,
  nameOf,
  RANGE,
  waitConnections,
  waitStatus,
  withPasswordFile,
} from './join-rig.ts';

/** Copies a host's state and password file, as cloning its disk would. */
async function cloneDisk(from: Host, to: Host): Promise<void> {
  // The router saves in the background, and unlike a disk snapshot, this copy is not atomic.
  await waitFor(`${from.label} to save its identity`, DEADLINE_MS, () => {
    const { state } = JSON.parse(readFileSync(join(from.folder, 'dbstate.json'), 'utf8'));
    const isJoinSaved = !existsSync(join(from.folder, 'dbpending-join.json'));
    return isJoinSaved && Boolean(state.peerName && state.machineBinding);
  });
  const isState = (path: string): boolean =>
    path === from.folder || /^(password|db(?!.*(lock|\.new|\.next)$).*)$/.test(basename(path));
  cpSync(from.folder, to.folder, { recursive: true, filter: isState });
}

e2e(
  "a cloned worker obtains its own certificate with the original host's reusable join token",
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1, '--uses=2'));
    const name = await nameOf(h2);
    await cloneDisk(h2, h3);
    await h3.weaveOk('launch', ...withPasswordFile(h3), ...RANGE, h1.address);
    await waitConnections(h3, 2);
    assert.notEqual(await nameOf(h3), name);
    assert.deepEqual([await nameOf(h2), await isAdmin(h3)], [name, false]);
    assert.equal((await h3.report()).Router.NickName, h3.nickname);
  },
);

e2e(
  'a cloned worker without a reusable token needs weave join, which works whether its router is running or stopped',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1));
    const name = await nameOf(h2);
    await cloneDisk(h2, h3);
    await h3.weaveOk('launch', ...withPasswordFile(h3), ...RANGE, h1.address);
    await waitStatus(h3, /has no certificate.*join/s);
    await joinWith(h3, h1, await issueToken(h1));
    await waitConnections(h3, 2);

    await h3.weaveOk('stop');
    await cloneDisk(h2, h3);
    assert.match(await joinWith(h3, h1, await issueToken(h1, '--admin')), /takes the name/);
    await waitConnections(h3, 2);
    assert.deepEqual([await nameOf(h2), await isAdmin(h2), await isAdmin(h3)], [name, false, true]);
  },
);

e2e(
  'a clone on identical hardware keeps its key and allocates nothing until it joins again',
  [],
  async (lab) => {
    const [h1, h2, h3] = await foundNetwork(lab);
    await joinWith(h2, h1, await issueToken(h1));
    const w2 = await Workload.join(h2, 'w2');
    const { stdout } = await lab.exec(h2.netns, ['ip', '-o', 'link', 'show', 'eth0']);
    const mac = /link\/ether (\S+)/.exec(stdout)?.[1];
    lab.ip(h3.netns, [`link add spare address ${mac} type veth peer name spare netns ${h1.netns}`]);
    await cloneDisk(h2, h3);
    await h3.weaveOk('launch', ...withPasswordFile(h3), ...RANGE, h1.address);
    await waitStatus(h3, /peer name and host key.*join-token/s);
    await waitFor('the pause', DEADLINE_MS, async () =>
      /ipam_held\{reason="cloned"\} 1/.test((await h3.api('GET', '/metrics')).body),
    );
    assert.equal(hostKeyOf(h3), hostKeyOf(h2));

    await h3.weaveOk('stop');
    await joinWith(h3, h1, await issueToken(h1));
    const w3 = await Workload.join(h3, 'w3');
    assert.notEqual(w3.address, w2.address, SAFETY_VIOLATION);
    await waitFor('a reply', DEADLINE_MS, () => w3.reaches(w2.address));
  },
);
