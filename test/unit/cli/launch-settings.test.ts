/** Tests how `weave launch` handles the systemd unit and the settings file that both use. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { isOwnUnit } from '../../../api/host-resources.js';
import { expectVisible, otherSettings, withoutLaunched } from '../../../cli/launch-settings.js';
import { withSettings } from '../../../router/options/save-settings.js';
import { projectRoot } from '../../support/vectors.js';

const setting = (option: string, value: string) => ({ option, value, field: `--${option}` });

test('weave reset removes only the settings written by weave launch', () => {
  const own = '# of the administrator\nmtu: 1400\n';
  const given = { settings: [setting('dns-ttl', '7')], peers: ['192.0.2.1'] };
  assert.equal(withoutLaunched(withSettings(own, given)), own);
  assert.equal(withoutLaunched(withSettings('', given)), null);
});

test('lists saved settings that are not on the launch command line', () => {
  const text = withSettings('mtu: 1400 # jumbo\npassword-file: /p\n', {
    settings: [setting('dns-ttl', '7')],
    peers: ['192.0.2.1'],
  });
  assert.deepEqual(otherSettings(text, ['--dns-ttl=7']), ['mtu: 1400']);
  assert.deepEqual(otherSettings(text, ['192.0.2.1']), ['mtu: 1400', 'dns-ttl: 7']);
  const joined = withSettings('', { settings: [setting('port', '6783')], peers: [] });
  assert.deepEqual(otherSettings(joined, []), []);
  const open = withSettings('', { settings: [setting('password', '')], peers: [] });
  assert.deepEqual(otherSettings(open, ['192.0.2.1']), [
    'no password, so traffic is not encrypted',
  ]);
  assert.deepEqual(otherSettings(open, ['--password=']), []);
});

test('rejects files in home directories, which the systemd service cannot read', () => {
  for (const option of ['--password-file=/root/pw', '--tlscert=/home/me/cert.pem']) {
    assert.throws(() => expectVisible([option]), /: --.* cannot read \/home/);
  }
  expectVisible(['--password-file=/etc/weave/password', '--nickname=home']);
});

test('distinguishes the Weave Net 2 systemd unit from the v3 unit', () => {
  assert.ok(isOwnUnit(readFileSync(join(projectRoot, 'deploy/weave.service'), 'utf8')));
  assert.ok(isOwnUnit('[Service]\nExecStart=/usr/lib/weave-net/weaver\n'));
  assert.ok(!isOwnUnit('ExecStart=/usr/bin/docker attach weave\n'));
  assert.ok(!isOwnUnit('ExecStart=/usr/local/bin/weave launch --no-restart $PEERS\n'));
});
