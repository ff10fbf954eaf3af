import javax.jms.*;

/** IbmMqDouble behind a Wire. A cut gives reason 2009. */
public class WiredIbmMq extends IbmMqDouble {
    @Override
    public Connection createConnection(String user, String password) throws JMSException {
        try {
            return Wire.connect(() -> super.createConnection(user, password), () -> failure(2009, "the connection is broken"));
        } catch (Exception error) {
            if (error instanceof JMSException known) throw known;
            throw new RuntimeException(error);
        }
    }
}
