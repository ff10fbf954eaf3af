import java.lang.reflect.*;

/** Implements an interface with the public methods of an object that has only some of them. */
final class Partial {
    static <T> T of(Class<T> type, Object target) {
        return proxy(type, (self, method, arguments) -> {
            try {
                Method found = target.getClass().getMethod(method.getName(), method.getParameterTypes());
                found.setAccessible(true);
                return method.getName().equals("equals") ? self == arguments[0] : found.invoke(target, arguments);
            } catch (NoSuchMethodException absent) {
                throw new UnsupportedOperationException("the double lacks " + method);
            } catch (InvocationTargetException wrapper) {
                throw wrapper.getCause();
            }
        });
    }

    /** Returns an object whose methods return the value for their name, or else zero, false or null. */
    static <T> T constant(Class<T> type, java.util.Map<String, java.util.function.Function<Object[], Object>> values) {
        return proxy(type, (self, method, arguments) -> {
            if (values.containsKey(method.getName())) return values.get(method.getName()).apply(arguments);
            Class<?> result = method.getReturnType();
            return result.isPrimitive() && result != void.class ? Array.get(Array.newInstance(result, 1), 0) : null;
        });
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(Partial.class.getClassLoader(), new Class<?>[] {type}, handler));
    }
}
