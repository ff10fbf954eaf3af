<project xmlns="http://maven.apache.org/POM/4.0.0">
 <modelVersion>4.0.0</modelVersion>
 <groupId>jmsclient.tests</groupId>
 <artifactId>shipped-classic</artifactId>
 <version>1</version>
 <dependencies>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-broker</artifactId><version>6.1.7</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-amqp</artifactId><version>6.1.7</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-kahadb-store</artifactId><version>6.1.7</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-stomp</artifactId><version>6.1.7</version></dependency>
  <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>2.0.17</version></dependency>
 </dependencies>
</project>
