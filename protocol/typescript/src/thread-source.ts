// A placeholder: `build.mjs` replaces the compiled form of this file, and `background.ts` starts its thread from the text.

/** The script of `thread.ts`, which the build fills in. A text survives any bundler, and the path of a file does not. */
export const source: string = "";
