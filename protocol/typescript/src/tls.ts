// The TLS defaults that a program can change. Each thread has its own, so the background thread copies those of the main one.

import tls from "node:tls";

/** Node.js has these from version 22.19. */
const authorities = tls as { getCACertificates?(): string[]; setDefaultCACertificates?(certificates: string[]): void };

export type TlsDefaults = ReturnType<typeof readTlsDefaults>;

export function readTlsDefaults() {
  const { DEFAULT_MIN_VERSION, DEFAULT_MAX_VERSION, DEFAULT_CIPHERS, DEFAULT_ECDH_CURVE } = tls;
  const settings = { DEFAULT_MIN_VERSION, DEFAULT_MAX_VERSION, DEFAULT_CIPHERS, DEFAULT_ECDH_CURVE };
  return { settings, certificates: authorities.getCACertificates?.() };
}

export function applyTlsDefaults({ settings, certificates }: TlsDefaults): void {
  Object.assign(tls, settings);
  // The list lacks the store of `--use-openssl-ca`, so it replaces the default only if the program has changed it.
  const isChanged = certificates?.join() !== authorities.getCACertificates?.().join();
  if (certificates && isChanged) authorities.setDefaultCACertificates?.(certificates);
}
