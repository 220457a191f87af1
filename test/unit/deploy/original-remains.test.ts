/**
 * Tests installing the package on a Weave Net 2 host, whose command and systemd unit have the same
 * names as the new ones.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import {
  LEAVE_NETWORK_SCRIPT,
  POST_INSTALL_SCRIPT,
  renderLegacyFileCheckScript,
} from '../../../deploy/package/maintainer-scripts.ts';
import { requireNetns } from '../../support/requirements.ts';

test('package installation reports Weave Net 2 files that would shadow the new ones', (t) => {
  const root = mkdtempSync(join(tmpdir(), 'weave-remains-'));
  t.after(() => rmSync(root, { recursive: true }));
  const command = join(root, 'usr/local/bin/weave');
  const unit = join(root, 'etc/systemd/system/weave.service');
  const found = (): string => {
    const script = `set -e\n${renderLegacyFileCheckScript(root)}echo $original`;
    return execFileSync('sh', ['-c', script], { encoding: 'utf8' }).trim();
  };
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text);
  };
  assert.equal(found(), '');
  write(command, '#!/bin/sh\nWEAVEDB_IMAGE=$DOCKERHUB_USER/weavedb:latest\n');
  assert.equal(found(), command);
  write(unit, '[Service]\nExecStart=/usr/bin/docker attach weave\n');
  assert.equal(found(), `${command} ${unit}`);
  write(command, "#!/usr/bin/env node\nimport '../dist/cli/weave.js';\n");
  write(unit, '[Service]\nExecStart=/usr/lib/weave-net/weaver\n');
  assert.equal(found(), '');
});

test('package removal does not run the Weave Net 2 weave script', () => {
  assert.doesNotMatch(LEAVE_NETWORK_SCRIPT, /(^|[^/])weave reset/m);
});

test('a fresh install creates an empty password file, but an upgrade does not', (t) => {
  if (!requireNetns(t)) return;
  const install = (...args: string[]): string => {
    // Mount tmpfs over /etc and /run so that the real directories are not modified.
    const script = `set -e; mount -t tmpfs none /etc; mount -t tmpfs none /run
      sh -ec "$0" postinst "$@" >&2; stat -c '%s %a' /etc/weave/password || true`;
    const argv = ['-m', 'sh', '-c', script, POST_INSTALL_SCRIPT, ...args];
    return execFileSync('unshare', argv, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] });
  };
  for (const args of [['configure', ''], ['1']]) assert.equal(install(...args), '0 600\n');
  for (const args of [['configure', '3.0.0'], ['2'], ['abort-upgrade', '3.0.1'], ['abort-remove']])
    assert.equal(install(...args), '');
});
