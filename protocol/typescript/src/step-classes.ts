// Lets `instanceof` work on a stored error whose class the step has not listed.
//
// JavaScript cannot find a class by its name, so `instanceof` itself is the first place where a replay meets the class. Without a hook
// there, a handler would begin its compensation in one run and skip the rest in the next. Other values get the usual answer.

/** The names of the classes that each such error had. */
const storedClasses = new WeakMap<object, string[]>();
let isHooked = false;

/** The names of the classes along a chain of prototypes. */
export function classNames(first: object | null): string[] {
  const names: string[] = [];
  for (let prototype = first; prototype; prototype = Object.getPrototypeOf(prototype)) names.push(prototype.constructor?.name);
  return names.filter((name) => name !== "Object");
}

/** A class that was made without `extends`, as by `util.inherits`, does not inherit the hook. */
export function canRegainClass(error: Error): boolean {
  const inheritsHook = error.constructor === Error || Object.prototype.isPrototypeOf.call(Error, error.constructor);
  return inheritsHook && Object.isExtensible(Error);
}

/** The error gets its class, and so its methods, when `instanceof` asks for one with the same name and ancestors. */
export function regainClassOnDemand(error: Error, names: string[]): void {
  storedClasses.set(error, names);
  if (isHooked) return;
  const usual = Error[Symbol.hasInstance];
  function hasInstance(this: { prototype: object }, value: object): boolean {
    if (usual.call(this, value)) return true;
    const stored = storedClasses.get(value);
    if (!stored) return false;
    const asked = classNames(this.prototype);
    // Both lists end with `Error`, so the class that is asked for has to match the end of the stored one.
    const hadClass = stored.slice(-asked.length).join() === asked.join();
    const isMoreSpecific = Object.prototype.isPrototypeOf.call(Object.getPrototypeOf(value), this.prototype);
    if (hadClass && isMoreSpecific) Reflect.setPrototypeOf(value, this.prototype);
    return hadClass;
  }
  isHooked = Reflect.defineProperty(Error, Symbol.hasInstance, { value: hasInstance, configurable: true });
}
