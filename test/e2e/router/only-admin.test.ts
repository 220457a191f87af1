/**
 * Tests that no way of leaving a network deletes its only admin without a question.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import {
  POST_REMOVE_SCRIPT,
  PRE_REMOVE_SCRIPT,
} from '../../../deploy/package/maintainer-scripts.ts';
import { e2e } from '../../support/e2e.ts';
import { bootClones, findTokens, NPM_STOP } from '../../support/lab/clones.ts';

/** The commands that delete the state, each with the advice that it gives without a terminal. */
const REMOVALS = {
  'weave reset --force': /add --yes/,
  [`${NPM_STOP} --purge`]: /add --yes/,
  'sh /run/prerm remove': /weave reset --yes --force' first/,
};

e2e('the only admin asks before it is reset, purged or uninstalled', [], async (lab) => {
  const [admin, worker] = await bootClones(lab, 2, '192.0.2.');
  await admin.ok('weave launch');
  const [token] = findTokens(await admin.ok('weave join-token'));
  await worker.ok(`echo ${token} | weave join 192.0.2.1`);
  writeFileSync(admin.pathOf('/run/prerm'), PRE_REMOVE_SCRIPT);
  writeFileSync(admin.pathOf('/run/postrm'), POST_REMOVE_SCRIPT);
  const readSecrets = () => admin.ok('cat /etc/weave/password /var/lib/weave/weavehost-key | od');
  const secrets = await readSecrets();
  const answerRemoval = (text: string) =>
    admin.ok(
      `echo ${text} | DEBIAN_FRONTEND= script -qec 'sh /run/prerm remove' /dev/null; echo "exit $?"`,
    );

  // A mistake in the settings, which may be why a router is stopped, must not skip the question.
  for (const next of ["weave stop && echo 'mtu: [' >> /etc/weave/weave.yaml", 'true']) {
    for (const [command, advice] of Object.entries(REMOVALS)) {
      const { code, output } = await admin.type(`${command} </dev/null`);
      assert.notEqual(code, 0, command);
      assert.match(output, /only admin.*join-token --admin.*tar -czf/s);
      assert.match(output, advice);
    }
    await admin.ok(next);
  }
  assert.match(await answerRemoval('n'), /anyway\? \[y\/N\].*was not removed.*exit 1/s);
  assert.match(await admin.ok('sh /run/postrm purge'), /^Kept /);
  assert.equal(await readSecrets(), secrets);

  await worker.ok('weave reset');
  assert.match(await answerRemoval('y'), /exit 0/);
  await admin.ok('sh /run/postrm purge 2>/dev/null; test ! -e /etc/weave');
  assert.doesNotMatch(await admin.ok('ls /var/lib/weave'), /members/);
});
