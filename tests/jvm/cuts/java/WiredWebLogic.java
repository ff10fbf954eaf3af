import java.util.Hashtable;
import javax.jms.*;
import javax.naming.*;

/** WebLogicStandIn behind a Wire. A cut gives a plain JMSException, which the profile cannot tell from a refusal. */
public class WiredWebLogic extends WebLogicStandIn {
    private static final String LOSS = "the server has gone";

    @Override
    public Context getInitialContext(Hashtable<?, ?> environment) throws NamingException {
        try {
            return Wire.step("getInitialContext", () -> new CommunicationException(LOSS), () -> wrap(super.getInitialContext(environment)));
        } catch (Exception error) {
            if (error instanceof NamingException known) throw known;
            throw new RuntimeException(error);
        }
    }

    private static Context wrap(Context context) {
        return (Context) Wire.proxy(context, (self, method, arguments) -> {
            if (!method.getName().equals("lookup")) return Wire.invoke(context, method, arguments);
            Object found = Wire.step("lookup", () -> new CommunicationException(LOSS), () -> Wire.invoke(context, method, arguments));
            return found instanceof ConnectionFactory factory ? wrap(factory) : found;
        });
    }

    private static Object wrap(ConnectionFactory factory) {
        return Wire.proxy(factory, (self, method, arguments) -> method.getName().equals("createConnection")
            ? Wire.connect(() -> (Connection) Wire.invoke(factory, method, arguments), () -> new JMSException(LOSS))
            : Wire.invoke(factory, method, arguments));
    }
}
