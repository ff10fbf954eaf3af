import java.lang.reflect.*;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.*;
import java.util.function.Function;
import java.util.function.Supplier;
import javax.jms.*;

/** Imitates the network between a client and a stand-in. Once it is cut, the server rolls back, and every remote call fails. */
public final class Wire {
    /** Takes the name of a remote call. Returns "before" or "after" to cut on that side of its effect, or else null. */
    public static volatile Function<String, String> sideOfCut;
    public static volatile Runnable onCut;
    /** Whether a cut waits for the ExceptionListener, which thus knows of the loss before any call fails. */
    public static volatile boolean awaitsListener;

    private static final Set<String> REMOTE_CALLS = Set.of(
        "start", "createSession", "createConsumer", "createProducer", "createBrowser", "send", "receive", "receiveNoWait", "commit",
        "rollback", "recover", "close");
    private static final Set<Class<?>> REMOTE_TYPES = Set.of(Session.class, MessageProducer.class, MessageConsumer.class, QueueBrowser.class);
    private static final Set<Wire> wires = ConcurrentHashMap.newKeySet();

    private final Connection connection;
    private final Supplier<JMSException> loss;
    private final ReadWriteLock effects = new ReentrantReadWriteLock();  // a cut waits for the calls in progress, so none is half done
    private volatile boolean isCut;
    private volatile ExceptionListener listener;

    private Wire(Connection connection, Supplier<JMSException> loss) {
        this.connection = connection;
        this.loss = loss;
    }

    /** Opens a connection whose calls throw `loss` after a cut. */
    static Connection connect(Callable<Connection> open, Supplier<JMSException> loss) throws Exception {
        return step("createConnection", loss, () -> {
            Wire wire = new Wire(open.call(), loss);
            wires.add(wire);
            return (Connection) wire.wrap(wire.connection);
        });
    }

    /** Makes a remote call, unless the cut comes first. */
    static <T> T step(String name, Supplier<? extends Exception> loss, Callable<T> call) throws Exception {
        String side = sideOfCut.apply(name);
        if (side == null) return call.call();
        Runnable report = onCut;
        try {
            if (side.equals("after")) call.call();
        } finally {
            cutAll();
            report.run();
        }
        throw loss.get();
    }

    public static void cutAll() throws Exception {
        for (Wire wire : Set.copyOf(wires)) if (wires.remove(wire)) wire.cut();
    }

    /** Returns an object with the interfaces of `target`, which include a vendor's extensions. */
    static Object proxy(Object target, InvocationHandler handler) {
        return Proxy.newProxyInstance(Wire.class.getClassLoader(), target.getClass().getInterfaces(), (self, method, arguments) ->
            method.getName().equals("equals") ? self == arguments[0] : handler.invoke(self, method, arguments));
    }

    static Object invoke(Object target, Method method, Object[] arguments) throws Exception {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException wrapper) {
            throw wrapper.getCause() instanceof Exception cause ? cause : wrapper;
        }
    }

    private void cut() throws Exception {
        ExceptionListener told = listener;
        Thread report = new Thread(() -> { if (told != null) told.onException(loss.get()); });
        report.setDaemon(true);
        effects.writeLock().lock();
        try {
            isCut = true;
            connection.close();
            report.start();
            if (awaitsListener) report.join();
        } finally {
            effects.writeLock().unlock();
        }
    }

    private Object wrap(Object target) {
        return proxy(target, (self, method, arguments) -> {
            String name = method.getName();
            if (name.equals("setExceptionListener")) {
                listener = (ExceptionListener) arguments[0];
                return null;
            }
            if (!REMOTE_CALLS.contains(name)) return invoke(target, method, arguments);
            check();
            Object result = step(name, loss, () -> transmit(target, method, arguments));
            if (target == connection && name.equals("close")) wires.remove(this);
            return REMOTE_TYPES.contains(method.getReturnType()) ? wrap(result) : result;
        });
    }

    private Object transmit(Object target, Method method, Object[] arguments) throws Exception {
        if (method.getName().equals("receive")) {  // a cut does not wait for a poll
            try {
                return invoke(target, method, arguments);
            } finally {
                check();
            }
        }
        effects.readLock().lock();
        try {
            check();
            return invoke(target, method, arguments);
        } finally {
            effects.readLock().unlock();
        }
    }

    /** Throws after a cut. A cut that has begun is completed first. */
    private void check() throws JMSException {
        effects.readLock().lock();
        effects.readLock().unlock();
        if (isCut) throw loss.get();
    }
}
