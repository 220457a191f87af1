/**
 * Tests that a new network always gets a password, and that an existing one never does.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { e2e } from '../../support/e2e.ts';
import { bootClones, findTokens, NPM_START } from '../../support/lab/clones.ts';
import type { WholeHost } from '../../support/lab/whole-host.ts';
import { legacyDatabase } from '../../support/original-database.ts';
import { waitFor } from '../../support/wait.ts';

const isEncrypted = async (host: WholeHost): Promise<boolean> =>
  JSON.parse(await host.ok("weave report -f '{{.Router.Encryption}}'"));

e2e('a network is unencrypted only on request, or if it has been before', [], async (lab) => {
  const [host] = await bootClones(lab, 1, '192.0.2.');
  const uninvited = await host.type('weave launch 192.0.2.9');
  assert.match(uninvited.output, /doesn't have the password of 192\.0\.2\.9's network/);
  // This start fails after it has written some state, which must not count as an earlier network.
  assert.notEqual((await host.type('weave launch --ipalloc-range 192.0.2.0/24')).code, 0);
  await host.ok('weave launch');
  assert.equal(await isEncrypted(host), true);

  // Without its settings, this is the state that a launch without options once left.
  await host.ok('weave reset && weave launch --password= && weave stop && rm -r /etc/weave');
  assert.deepEqual(findTokens(await host.ok(NPM_START)), []);
  assert.equal(await isEncrypted(host), false);
  for (const command of ['weave status', 'weave doctor'])
    assert.match((await host.type(command)).output, /has no password.*\n.*--password-file/);
  await host.ok('weave launch --password=');
  assert.doesNotMatch(await host.ok('weave status'), /has no password/);

  await host.ok('weave reset && rm -r /etc/weave; weaver >/var/log/weave.log 2>&1 &');
  await waitFor('an encrypted router', 20_000, () => isEncrypted(host));
  assert.equal(await host.ok('stat -c %a /etc/weave /etc/weave/password'), '755\n600\n');
});

e2e('installing on a host of Weave Net 2 founds no network', [], async (lab) => {
  const [host] = await bootClones(lab, 1, '192.0.2.');
  writeFileSync(host.pathOf('/var/lib/weave/weavedata.db'), legacyDatabase('small'));
  const { code, output } = await host.type(NPM_START);
  assert.notEqual(code, 0);
  assert.match(output, /has the database of Weave Net 2.*add --password=/);
  assert.doesNotMatch(output, /purge/);
  const started = await host.ok(`WEAVE_PASSWORD=the-old-password-5e1d ${NPM_START}`);
  assert.deepEqual(findTokens(started), []);
  assert.equal(await host.ok('cat /etc/weave/password'), 'the-old-password-5e1d\n');
  assert.match(await host.ok('cat /var/log/weave.log'), /imported the Weave Net 2 database/);
});
